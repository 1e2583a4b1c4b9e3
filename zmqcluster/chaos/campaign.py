"""Chaos campaign: a cluster of OS processes under load, one fault after the other, and a check after each.

start all ──> load ──> fault ──> repair ──> pause the load ──> wait until all guarantees hold ──> load ──> ...
"""

import asyncio
import contextlib
import signal
import sys
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import chain, takewhile

from zmqcluster.chaos.checks import census, problems
from zmqcluster.chaos.faults import KILL, UPGRADE, ChaosFault
from zmqcluster.chaos.flood import CALLS_PER_S, flood_problems
from zmqcluster.chaos.node_process import JsonLine, NodeProcess, Unresponsive
from zmqcluster.chaos.snapshot import Snapshot

SETTLE_S_MAX = 15.0  # time to converge after a repair; with the defaults mostly the failure detector's timeout
CHECK_S = 0.5  # between two snapshots
LOAD_S = 0.5  # load without a fault, before the next fault
LINES_MAX = 8  # journal lines that are kept for each child
EXPLAINED_MAX = 3  # children whose history a failed run prints
MEMORY_GROWTH_MAX = 1.5  # allowed growth of a process's memory since its first snapshot


class MergedJournal:
    """The journals of all nodes. For each child: True if it must run, False if it must not, None if unknown."""

    def __init__(self) -> None:
        self.children: dict[str, bool | None] = {}
        self.problems: list[str] = []  # that the load has found
        self._lines: dict[str, deque[str]] = {}

    def add(self, line: JsonLine) -> None:
        if "problem" in line:
            self.problems.append(line["problem"])
            return
        child, runs = line["child"], line["runs"]
        self.children[child] = runs
        step = {None: "requested a change", True: "saw it running", False: "saw it terminated"}[runs]
        self._lines.setdefault(child, deque(maxlen=LINES_MAX)).append(f"{time.strftime('%H:%M:%S')} its caller {step}")

    def about(self, child: str) -> list[str]:
        """Return the last lines about ``child``."""
        return list(self._lines.get(child, ()))


@dataclass
class CampaignReport:
    """Outcome of a campaign."""

    faults: Counter[str] = field(default_factory=Counter)
    calls_count: int = 0
    failures: Counter[str] = field(default_factory=Counter)  # calls that failed, by error
    flooded: Counter[str] = field(default_factory=Counter)  # calls of floods, by outcome
    workers_count: int = 0
    shards: dict[str, int] = field(default_factory=dict)  # how many run on each node
    settled_s: list[float] = field(default_factory=list)  # from each repair until all guarantees held
    problems: list[str] = field(default_factory=list)


class Campaign:
    """One cluster and its faults.

    Args:
        nodes: the nodes, not started yet.
        journal: receives the lines of all nodes.
        upgrade_to: the interpreter with which an upgrade starts a node.
        say: prints a line for the user.
    """

    def __init__(
        self, nodes: Sequence[NodeProcess], journal: MergedJournal, upgrade_to: str | None, say: Callable[[str], object]
    ) -> None:
        self.nodes = {node.name: node for node in nodes}
        self.report = CampaignReport()
        self._journal = journal
        self._upgrade_to = upgrade_to
        self._say = say
        self._pythons = {node.name: sys.executable for node in nodes}
        self._calls: dict[str, JsonLine] = {}  # the last snapshot of each running process
        self._memory_bytes: dict[str, int] = {}  # of each running process, at its first snapshot

    async def run(
        self, faults: Iterable[ChaosFault], seconds: float, last: Iterable[ChaosFault] = ()
    ) -> CampaignReport:
        """Start the nodes, inject ``faults`` for ``seconds`` and then ``last``, and stop the nodes.

        The first violated guarantee ends the run.
        """
        try:
            await asyncio.gather(*(self._start(node) for node in self.nodes.values()))
            await self._settle()
            began_s = time.monotonic()
            for fault in chain(takewhile(lambda _: time.monotonic() - began_s <= seconds, faults), last):
                if self.report.problems:
                    break
                self._say(f"{time.monotonic() - began_s:6.1f} s  {fault}")
                await self._order_all("resume")
                await asyncio.sleep(LOAD_S)
                await self._perform(fault)
                self.report.faults[fault.what] += 1
                await self._settle()
        except Unresponsive as problem:
            self.report.problems.append(str(problem))
        finally:
            await self._end_all()
        return self.report

    # --- faults

    async def _perform(self, fault: ChaosFault) -> None:
        nodes = [self.nodes[name] for name in fault.nodes]
        match fault.what:
            case "kill" | "drain" | "upgrade":
                for node in nodes:
                    self._forget(node)
                    await node.end(signal.SIGKILL if fault.what == KILL else signal.SIGTERM)
                await asyncio.sleep(fault.seconds)
                for node in nodes:
                    if fault.what == UPGRADE and self._upgrade_to:
                        self._pythons[node.name] = self._upgrade_to
                    await self._start(node)
            case "freeze":
                for node in nodes:
                    node.send_signal(signal.SIGSTOP)
                await asyncio.sleep(fault.seconds)
                for node in nodes:
                    node.send_signal(signal.SIGCONT)
            case "cut":
                await self._cut(set(fault.nodes))
                await asyncio.sleep(fault.seconds)
                await self._cut(set())
            case "flood":
                await self._flood(nodes[0], fault.seconds)

    async def _flood(self, target: NodeProcess, seconds: float) -> None:
        """Flood the server of ``target``, and compare what its callers were told with what ran."""
        callers = list(self.nodes.values())
        load = {"target": target.name, "per_s": CALLS_PER_S / len(callers), "seconds": seconds}
        await asyncio.gather(*(node.order("flood", **load) for node in callers))
        accounts = {node.name: await node.order("account", target=target.name) for node in callers}
        self.report.problems += flood_problems(accounts)
        for account in accounts.values():
            self.report.flooded.update(account["outcomes"])

    async def _cut(self, side: set[str]) -> None:
        """Separate the nodes of ``side`` from the others; an empty one heals the network."""
        peers = {name: [name, node.endpoints] for name, node in self.nodes.items()}
        lost = {
            name: [peers[other] for other in self.nodes if (other in side) != (name in side)] for name in self.nodes
        }
        await asyncio.gather(*(node.order("cut", peers=lost[name]) for name, node in self.nodes.items()))

    # --- checks

    async def _settle(self) -> None:
        """Pause the load, and wait until all guarantees hold."""
        began_s = time.monotonic()
        await self._order_all("pause")
        self.report.problems += self._journal.problems[:LINES_MAX]
        while found := [*problems(snapshots := await self._take_snapshots(), self._journal.children)]:
            if time.monotonic() - began_s > SETTLE_S_MAX:
                self.report.problems += found
                await self._explain(found)
                return
            await asyncio.sleep(CHECK_S)
        self.report.settled_s.append(time.monotonic() - began_s)
        counts = {name: census(snapshot) for name, snapshot in snapshots.items()}
        self.report.workers_count = sum(workers for workers, _ in counts.values())
        self.report.shards = {name: shards for name, (_, shards) in counts.items()}
        self._check_memory(snapshots)

    async def _explain(self, found: list[str]) -> None:
        """Add what callers and nodes know of the first children that ``found`` names."""
        named = dict.fromkeys(word.strip(",") for problem in found for word in problem.split())
        for child in [name for name in named if name in self._journal.children][:EXPLAINED_MAX]:
            self.report.problems += [f"{child}: {line}" for line in self._journal.about(child)]
            for name, node in self.nodes.items():
                known = (await node.order("explain", child=child))["known"]
                self.report.problems += [f"{child}: {name} knows {record}" for record in known]

    async def _take_snapshots(self) -> dict[str, Snapshot]:
        snapshots = await asyncio.gather(*(node.order("look") for node in self.nodes.values()))
        self._calls = dict(zip(self.nodes, snapshots, strict=True))
        return self._calls

    def _check_memory(self, snapshots: dict[str, Snapshot]) -> None:
        for name, snapshot in snapshots.items():
            first = self._memory_bytes.setdefault(name, snapshot["memory_bytes"])
            if snapshot["memory_bytes"] > first * MEMORY_GROWTH_MAX:
                self.report.problems.append(f"{name} grew from {first >> 20} to {snapshot['memory_bytes'] >> 20} MB")

    # --- processes

    async def _start(self, node: NodeProcess) -> None:
        await node.start(self._pythons[node.name])

    def _forget(self, node: NodeProcess) -> None:
        """Add up the calls of a process that is about to end."""
        self._memory_bytes.pop(node.name, None)
        if last := self._calls.pop(node.name, None):
            self.report.calls_count += last["calls"]
            self.report.failures.update(last["failures"])

    async def _order_all(self, do: str) -> None:
        await asyncio.gather(*(node.order(do) for node in self.nodes.values()))

    async def _end_all(self) -> None:
        for node in self.nodes.values():
            self._forget(node)
        with contextlib.suppress(Unresponsive):
            await asyncio.gather(*(node.end(signal.SIGTERM) for node in self.nodes.values()))
        for node in self.nodes.values():
            await node.end(signal.SIGKILL)
