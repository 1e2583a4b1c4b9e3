"""Chaos campaign: a cluster of OS processes under load, one fault after the other, and a check after each.

    start all ──> load ──> fault ──> repair ──> pause the load ──> wait until all guarantees hold ──> load ──> ...

The faults are drawn from a seed:

    kill      SIGKILL, and a restart after a while
    freeze    SIGSTOP ... SIGCONT, as a machine that is paused or swaps
    cut       the network is partitioned in two, and heals
    drain     SIGTERM: the node hands its workers over, leaves, and is restarted
    upgrade   as drain, but restarted with the other interpreter
    flood     all nodes call a server of this node at ten times its capacity
"""

import asyncio
import contextlib
import json
import os
import signal
import sys
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, takewhile
from pathlib import Path
from random import Random
from typing import Any

from zmqcluster.chaos.checks import Snapshot, census, problems
from zmqcluster.chaos.flood import CALLS_PER_S, flood_problems

KILL, FREEZE, CUT, DRAIN, UPGRADE, FLOOD = "kill", "freeze", "cut", "drain", "upgrade", "flood"
LONGEST_S = 6.0  # three times the default timeout of the failure detector
SHORTEST_S = 0.1
SHORTEST_FLOOD_S = 1.0  # a shorter one may fit into the queue

JsonLine = dict[str, Any]
ANSWER_S_MAX = 60.0  # for a start or an order; longer than any shutdown of a healthy node
LINE_BYTES_MAX = 1 << 28  # a snapshot lists every worker and name

SETTLE_S_MAX = 15.0  # time to converge after a repair; with the defaults mostly the failure detector's timeout
CHECK_S = 0.5  # between two snapshots
LOAD_S = 0.5  # load without a fault, before the next fault
LINES_MAX = 8  # journal lines that are kept for each child
EXPLAINED_MAX = 3  # children whose history a failed run prints
MEMORY_GROWTH_MAX = 1.5  # allowed growth of a process's memory since its first snapshot


# --- the faults


@dataclass(frozen=True, slots=True)
class ChaosFault:
    """``what`` happens to ``nodes`` and ends after ``seconds``. A cut separates ``nodes`` from all others."""

    what: str
    nodes: tuple[str, ...]
    seconds: float

    def __str__(self) -> str:
        return f"{self.what} {', '.join(self.nodes)} for {self.seconds:.1f} s"


def faults(random: Random, nodes: Sequence[str], kinds: Sequence[str]) -> Iterator[ChaosFault]:
    """Yield faults endlessly, more short ones than long ones: a blip is a fault too.

    One node is killed at a time, because ``ensure`` promises that a worker survives the loss of one.
    """
    while True:
        what = random.choice(kinds)
        count = random.randint(1, max(1, len(nodes) // 2)) if what == CUT else 1
        seconds = LONGEST_S * random.random() ** 2 + (SHORTEST_FLOOD_S if what == FLOOD else SHORTEST_S)
        yield ChaosFault(what, tuple(sorted(random.sample(nodes, count))), seconds)


# --- the OS process of a node, as the parent controls it


class Unresponsive(Exception):
    """A node did not start, stop or respond in time, or exited unexpectedly."""


class NodeProcess:
    """One node. It keeps its name over restarts.

    Args:
        settings: passed to ``node_program``.
        log: file to which all its processes write.
        on_journal: called with each line of its journal.
    """

    def __init__(self, settings: dict[str, Any], log: Path, on_journal: Callable[[JsonLine], None]) -> None:
        self.name: str = settings["name"]
        self.endpoints: list[str] = []
        self._settings = settings
        self._log = log
        self._on_journal = on_journal
        self._process: asyncio.subprocess.Process | None = None
        self._answers: asyncio.Queue[JsonLine] = asyncio.Queue()
        self._reading: asyncio.Task[None] | None = None

    async def start(self, python: str) -> None:
        """Start the node with the interpreter ``python``, and wait until it is ready."""
        self._answers = asyncio.Queue()
        with self._log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *(python, "-m", "zmqcluster.chaos.node_program"),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=LINE_BYTES_MAX,
            )
        self._reading = asyncio.create_task(self._read(self._process, self._answers))
        self._write(self._settings)
        ready = await self._answer("start")
        self.endpoints = ready["endpoints"]

    async def order(self, do: str, **fields: Any) -> JsonLine:
        """Send an order to the node, and return its answer. Raises Unresponsive."""
        self._write({"do": do, **fields})
        return await self._answer(do)

    def send_signal(self, number: signal.Signals) -> None:
        os.kill(self._running().pid, number)

    async def end(self, number: signal.Signals) -> None:
        """Send a signal that ends the process, and wait for its end. Raises Unresponsive."""
        if self._process is None or self._process.returncode is not None:
            return
        self.send_signal(number)
        try:
            await asyncio.wait_for(self._process.wait(), ANSWER_S_MAX)
        except TimeoutError:
            raise Unresponsive(f"{self.name} has not exited {ANSWER_S_MAX:.0f} s after {number.name}") from None
        if self._reading is not None:
            await self._reading

    def _running(self) -> asyncio.subprocess.Process:
        assert self._process is not None, "the node was not started"
        return self._process

    def _write(self, value: object) -> None:
        stdin = self._running().stdin
        assert stdin is not None
        stdin.write(json.dumps(value).encode() + b"\n")

    async def _answer(self, asked: str) -> JsonLine:
        try:
            answer = await asyncio.wait_for(self._answers.get(), ANSWER_S_MAX)
        except TimeoutError:
            raise Unresponsive(f"{self.name} has not answered {asked!r} for {ANSWER_S_MAX:.0f} s") from None
        if answer["event"] == "ended":
            raise Unresponsive(
                f"{self.name} exited unexpectedly during {asked!r}; exit code {self._running().returncode}"
            )
        if answer["event"] == "failed":
            raise Unresponsive(f"{self.name} could not {asked}: {answer['problem']}")
        return answer

    async def _read(self, process: asyncio.subprocess.Process, answers: asyncio.Queue[JsonLine]) -> None:
        assert process.stdout is not None
        async for line in process.stdout:
            if not line.endswith(b"\n"):
                break  # a kill has truncated the line
            event = json.loads(line)
            if event["event"] == "journal":
                self._on_journal(event)
            else:
                answers.put_nowait(event)
        await process.wait()
        answers.put_nowait({"event": "ended"})


# --- the campaign


class MergedJournal:
    """The journals of all nodes. For each child: True if it must run, False if it must not, None if unknown."""

    def __init__(self) -> None:
        self.children: dict[str, bool | None] = {}
        self.problems: list[str] = []  # the problems that the load has found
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
