"""Fault injection for ``check_faults``: a generator for each kind of fault, which also undoes it.

A generator yields the seconds that it waits, or a condition. They run between the turns of the loop, so faults overlap.
The node of the scenario is never killed, stopped or frozen.
"""

import asyncio
import random
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass

from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import STABLE_DIGESTS
from zmqcluster.durable.cleanup.sweep_clock import SWEEPS
from zmqcluster.durable.limits.settings import KIND_PREFIX
from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.store import Change
from zmqcluster.testing.scenario_run import ScenarioRun
from zmqcluster.testing.simulated_store import Commit, CommitFault, Failure

WEIGHTS = {  # of the kinds, which are methods of FaultInjector
    "kill_before_commit": 2,
    "kill_after_commit": 2,
    "kill": 2,
    "blackout": 1,
    "freeze": 2,
    "block": 1,
    "isolate": 3,
    "split": 2,
    "cut_one_way": 1,
    "reset": 1,
    "stop": 1,
    "stop_after_lost_answer": 2,
    "rolling_restart": 1,
    "join": 1,
    "lost_answer": 1,
    "late_commit": 1,
    "outage": 1,
    "partial_outage": 1,
}
KINDS = [kind for kind, weight in WEIGHTS.items() for _ in range(weight)]
NEED_COMMITS = {
    *("kill_before_commit", "kill_after_commit", "stop_after_lost_answer", "lost_answer", "late_commit"),
    *("outage", "partial_outage", "join"),
}
TIMED_KINDS = [kind for kind in KINDS if kind not in NEED_COMMITS]
FURTHER_FAULTS_MAX = 2
DELAYS_S = (0.0, 0.0, 0.005, 0.02, 0.05, 0.2, 1.0)
DURATIONS_S = (0.05, 0.7, 1.5, 1.5, 2.5, 4.0, 6.0)  # unnoticed, taken for down, longer than the timeout of a call
DOWNTIMES_S = (0.0, 0.005, 0.05, 0.7, 2.5)  # peers may meet the next incarnation before they miss the last one
LOSS_SHARES = (0.0, 0.03, 0.1)
OFFSETS_S = (-10.0, -2.0, -0.3, 0.3, 2.0, 10.0)
CLOCK_SHARE = 0.25  # of the seeds
KILLED_COMMITS_MAX = 100

Wait = float | Callable[[], object]
type Steps[T] = Generator[Wait, None, T]

HUNG_S = 30.0  # until a request without an answer times out
RECONNECT_S = 1.5  # after that, so that a successor can commit before the retry arrives
JOIN_ROUND_TRIP_MS = 100  # so that workers move within a second of a join, while they are still busy
SHOWN_KEYS_MAX = 3


# --- the faults of a seed; they are drawn before the run, so that any of them can be left out
#
# A fault begins at a commit, not at a time, so it meets work in progress however long the scenario sleeps.
# Only a scenario without any commit gets its faults at random times.
# The negative seeds are the single kills: -1 before the first commit, -2 after it, -3 before the second, and so on.


@dataclass(frozen=True, slots=True)
class Fault:
    """It begins ``delay_s`` after ``commits_count`` commits; a fault of a commit takes the next one.

    Attributes:
        size: its duration in seconds, the offset of a clock, or the share of requests that are lost.
        nodes: the hosts, in the order in which they are chosen.
        hits_writer: the node of the last commit comes before those.
    """

    kind: str
    commits_count: int
    size: float
    nodes: tuple[str, ...]
    delay_s: float = 0.0
    hits_writer: bool = False


def kill_seeds(commits_count: int) -> list[int]:
    """Return the seeds that kill a node before and after each commit, or a sample of very many."""
    commits = sorted(random.Random(0).sample(range(commits_count), min(commits_count, KILLED_COMMITS_MAX)))
    return [-2 * commit - side for commit in commits for side in (1, 2)]


def _kinds_of(seed: int, kinds: list[str], chance: random.Random) -> list[str]:
    block, position = divmod(seed, len(kinds))  # each block of seeds has every kind
    first = random.Random(block).sample(kinds, len(kinds))[position]
    return [first, *chance.choices(kinds, k=chance.randint(0, FURTHER_FAULTS_MAX))]


def _durations_s(kind: str) -> tuple[float, ...]:
    return DOWNTIMES_S if kind.startswith(("kill", "stop", "blackout")) else DURATIONS_S


def faults_of(seed: int, hosts: Sequence[str], commits_count: int, scenario_s: float = 0.0) -> list[Fault]:
    """Return the faults for a scenario that, without any, has ``commits_count`` commits and takes ``scenario_s``."""
    if seed < 0:
        commit, is_after = divmod(-seed - 1, 2)
        return [Fault("kill_after_commit" if is_after else "kill_before_commit", commit, 0.7, tuple(hosts))]
    chance = random.Random(f"faults {seed}")

    def nodes() -> tuple[str, ...]:
        return tuple(chance.sample(hosts, len(hosts)))

    if not commits_count:
        return [
            Fault(kind, 0, chance.choice(_durations_s(kind)), nodes(), delay_s=chance.random() * scenario_s)
            for kind in _kinds_of(seed, TIMED_KINDS, chance)
        ]
    faults = []
    if chance.random() < CLOCK_SHARE:
        faults.append(Fault("clock", 0, chance.choice(OFFSETS_S), nodes()))
    if share := chance.choice(LOSS_SHARES):
        faults.append(Fault("lossy_store", 0, share, nodes()))
    for kind in _kinds_of(seed, KINDS, chance):
        if kind == "join" and any(each.kind == kind for each in faults):
            continue  # a second absent node could be the last one
        commit, duration_s = int(chance.random() * commits_count), chance.choice(_durations_s(kind))
        faults.append(Fault(kind, commit, duration_s, nodes(), chance.choice(DELAYS_S), chance.random() < 0.6))
    return faults


# --- the injection


class FaultInjector:
    """The faults of one run.

    Attributes:
        begun: the faults that have begun, with a line for the report.
        active: those that have not been undone yet, without clocks and losses, which last for the whole run.
        commits_count: since ``begin``.
        queue_commits_count: those of them that have changed a stored queue.
    """

    def __init__(self, run: ScenarioRun, planned: Sequence[Fault]) -> None:
        self.planned = planned
        self.begun: list[tuple[Fault, str]] = []
        self.active: list[Fault] = []
        self.commits_count = 0
        self.queue_commits_count = 0
        self._run, self._simulation, self._store, self._loop = run, run.simulation, run.store, run.simulation.loop
        self._waiting: dict[Iterator[Wait], Callable[[], object]] = {}
        self._woken: asyncio.Future[None] = self._loop.create_future()
        self._armed: list[CommitFault] = []
        self._cuts: list[tuple[list[str], list[str], bool]] = []
        self._outages: list[Sequence[str]] = []
        self._writer = ""
        self._began_s = 0.0

    def prepare(self) -> list[str]:
        """Set the clocks, and return the nodes that run from the beginning."""
        for fault in self.planned:
            if fault.kind == "clock":  # no clock can be behind virtual time, which begins at 0
                for name in self._simulation.names:
                    if (name == fault.nodes[0]) == (fault.size > 0):
                        self._simulation.set_clock(name, abs(fault.size))
        absent = [fault.nodes[0] for fault in self.planned if fault.kind == "join"]
        if absent:
            self._simulation._change_timing(round_trip_ms=JOIN_ROUND_TRIP_MS)
        return [name for name in self._simulation.names if name not in absent]

    def begin(self) -> None:
        self._began_s = self._loop.time()
        self._store.on_commit.insert(0, self._on_commit)
        self._store._include_queues(self._on_commit)
        for fault in self.planned:
            self._waiting[self._inject(fault)] = lambda: True
        self._continue()

    def end(self) -> None:
        """Withdraw the faults that have not begun."""
        self._waiting.clear()
        self._store._lose_requests(0.0)
        for each in self._armed:
            each.cancel()

    def run_s(self, seconds: float) -> None:
        """Run the cluster and the faults."""
        end_s = self._loop.time() + seconds
        while self._loop.run_for(self._woken, max(0.0, end_s - self._loop.time()) * 1000):
            self._woken = self._loop.create_future()
            self._continue()
        self._continue()

    def _continue(self) -> None:
        while steps := next((steps for steps, is_due in self._waiting.items() if is_due()), None):
            wait = next(steps, None)
            if wait is None:
                del self._waiting[steps]
            elif callable(wait):
                self._waiting[steps] = wait
            else:
                over = self._loop.create_future()
                over.add_done_callback(self._wake)
                self._loop.call_later(wait, over.set_result, None)
                self._waiting[steps] = over.done

    def _wake(self, _: object = None) -> None:
        if not self._woken.done():
            self._woken.set_result(None)

    def _on_commit(self, commit: Commit) -> None:
        if _is_of_idle_node(commit):
            return
        self.commits_count += bool(commit.changes) or commit.is_of_queues
        self.queue_commits_count += commit.is_of_queues
        self._writer = commit.node
        if any(is_due() for is_due in self._waiting.values()):
            self._wake()

    def _inject(self, fault: Fault) -> Steps[None]:
        yield from getattr(self, fault.kind)(fault) or ()
        if fault in self.active:
            self.active.remove(fault)

    def _report(self, fault: Fault, text: str) -> None:
        self.begun.append((fault, f"at {self._loop.time() - self._began_s:.3f} s: {text}"))
        self._simulation.trace.add("fault", text)

    def _victim(self, fault: Fault, text: str = "") -> Steps[str]:
        """Wait for the time of the fault, and return its node. ``text`` has fields for the node and the duration."""
        yield lambda: self.commits_count >= fault.commits_count
        self.active.append(fault)
        names = [self._writer, *fault.nodes] if fault.hits_writer and self._writer in fault.nodes else fault.nodes
        yield fault.delay_s
        yield lambda: any(name in self._simulation.responsive for name in names)
        name = next(name for name in names if name in self._simulation.responsive)
        if text:
            self._report(fault, text.format(name, f"{fault.size:g} s"))
        return name

    # --- commits

    def kill_before_commit(self, fault: Fault) -> Steps[None]:
        name = yield from self._fail_commit(fault, "kill before", "{} is killed before its commit of {}")
        yield from self._restart(fault, [name])

    def kill_after_commit(self, fault: Fault) -> Steps[None]:
        name = yield from self._fail_commit(fault, "kill after", "{} is killed after its commit of {}")
        yield from self._restart(fault, [name])

    def lost_answer(self, fault: Fault) -> Steps[None]:
        yield from self._fail_commit(fault, "lost answer", "{} gets no answer to its commit of {}", fault.size)
        yield fault.size

    def late_commit(self, fault: Fault) -> Steps[None]:
        text = "{} gets a timeout for its commit of {}, which is applied later"
        yield from self._fail_commit(fault, "late", text, fault.size)
        yield fault.size

    def stop_after_lost_answer(self, fault: Fault) -> Steps[None]:
        text = "{} gets no answer to its commit of {}, and stops gracefully"
        name = yield from self._fail_commit(fault, "lost answer", text, HUNG_S, RECONNECT_S)
        yield fault.delay_s
        yield from self._stop(name)
        yield from self._restart(fault, [name])

    def _fail_commit(
        self, fault: Fault, failure: Failure, text: str, delay_s: float = 0.0, reconnect_s: float = 0.0
    ) -> Steps[str]:
        def strikes(commit: Commit) -> bool:
            if self.commits_count < fault.commits_count or commit.node not in fault.nodes or _is_of_idle_node(commit):
                return False
            keys = [f"{each.key.kind}[{each.key.name!r}]" for each in commit.changes]
            shown = ", ".join(keys[:SHOWN_KEYS_MAX]) + (" and others" if keys[SHOWN_KEYS_MAX:] else "")
            self._report(fault, text.format(commit.node, "a stored queue" if commit.is_of_queues else shown))
            self.active.append(fault)
            self._wake()
            return True

        armed = self._store.fail_commit(failure, when=strikes, delay_s=delay_s, reconnect_s=reconnect_s)
        self._armed.append(armed)
        yield lambda: armed.commit
        assert armed.commit is not None
        return armed.commit.node

    # --- nodes

    def kill(self, fault: Fault) -> Steps[None]:
        name = yield from self._victim(fault, "{} is killed, and restarts after {}")
        self._simulation.crash(name)
        yield from self._restart(fault, [name])

    def blackout(self, fault: Fault) -> Steps[None]:
        yield from self._victim(fault, "all hosts are killed, and restart after {1}")
        names = [name for name in fault.nodes if name in self._simulation.running]
        for name in names:
            self._simulation.crash(name)
        yield from self._restart(fault, names)

    def stop(self, fault: Fault) -> Steps[None]:
        name = yield from self._victim(fault, "{} stops gracefully, and restarts after {}")
        yield from self._stop(name)
        yield from self._restart(fault, [name])

    def rolling_restart(self, fault: Fault) -> Steps[None]:
        yield from self._victim(fault, f"a rolling restart of {', '.join(fault.nodes)} moves all workers")
        for name in fault.nodes:
            yield from self._stop(name)
            self._start(name)
            yield min(fault.size, 0.5)

    def join(self, fault: Fault) -> Steps[None]:
        yield lambda: self.commits_count >= fault.commits_count
        self._report(fault, f"{fault.nodes[0]} joins the cluster, so that workers may move")
        self.active.append(fault)
        self._start(fault.nodes[0])
        yield (STABLE_DIGESTS + 2) * self._simulation.timing.digest_ms / 1000

    def freeze(self, fault: Fault) -> Steps[None]:
        yield from self._pause(fault, "{} is frozen for {}", self._simulation.stall)

    def block(self, fault: Fault) -> Steps[None]:
        yield from self._pause(fault, "the event loop of {} is blocked for {}", self._simulation.block)

    def clock(self, fault: Fault) -> None:
        side = "ahead" if fault.size > 0 else "behind"
        self._report(fault, f"the clock of {fault.nodes[0]} is {abs(fault.size):g} s {side}")

    def _pause(self, fault: Fault, text: str, pause: Callable[[str], None]) -> Steps[None]:
        name = yield from self._victim(fault, text)
        node = self._simulation.node(name)
        pause(name)
        yield fault.size
        if self._still_runs(name, node):
            self._simulation.resume(name)

    def _stop(self, name: str) -> Steps[None]:
        if name in self._simulation.running:
            node = self._simulation.node(name)
            self._simulation.stop(name, wait=False)
            yield lambda: not self._still_runs(name, node)

    def _still_runs(self, name: str, node: object) -> bool:
        return name in self._simulation.running and self._simulation.node(name) is node

    def _restart(self, fault: Fault, names: Iterable[str]) -> Steps[None]:
        yield fault.size
        for name in names:
            self._start(name)

    def _start(self, name: str) -> None:
        if name not in self._simulation.running:
            self._run.start_node(name)

    # --- the network

    def isolate(self, fault: Fault) -> Steps[None]:
        name = yield from self._victim(fault, "{} is cut off from all other nodes for {}")
        yield from self._cut(fault, [name], self._simulation.names)

    def split(self, fault: Fault) -> Steps[None]:
        name = yield from self._victim(fault)
        side = [name, *(each for each in fault.nodes if each != name)][: len(fault.nodes) // 2]
        self._report(fault, f"a partition separates {', '.join(side)} from the other hosts for {fault.size:g} s")
        yield from self._cut(fault, side, fault.nodes)

    def cut_one_way(self, fault: Fault) -> Steps[None]:
        source, target = fault.nodes[:2]
        yield from self._victim(fault, f"nothing from {source} reaches {target} for {{1}}")
        yield from self._cut(fault, [source], [target], one_way=True)

    def reset(self, fault: Fault) -> Steps[None]:
        dialler, acceptor = fault.nodes[:2]
        yield from self._victim(fault, f"the connection from {dialler} to {acceptor} breaks")
        self._simulation.reset(dialler, acceptor)

    def _cut(self, fault: Fault, side: list[str], among: Iterable[str], *, one_way: bool = False) -> Steps[None]:
        others = [name for name in among if name not in side]
        self._cuts.append((side, others, one_way))
        self._simulation.cut(side, others, one_way=one_way)
        yield fault.size
        self._cuts.remove((side, others, one_way))
        self._simulation.heal()
        for one, other, is_one_way in self._cuts:
            self._simulation.cut(one, other, one_way=is_one_way)

    # --- the store

    def outage(self, fault: Fault) -> Steps[None]:
        yield from self._victim(fault, "the store is down for {1}")
        yield from self._lose_store(fault, self._simulation.names)

    def partial_outage(self, fault: Fault) -> Steps[None]:
        name = yield from self._victim(fault)
        names = sorted({name, fault.nodes[0]})
        self._report(fault, f"{' and '.join(names)} cannot reach the store for {fault.size:g} s")
        yield from self._lose_store(fault, names)

    def lossy_store(self, fault: Fault) -> None:
        self._report(fault, f"the store loses {fault.size:.0%} of its answers, and gets as many requests too late")
        self._store._lose_requests(fault.size)

    def _lose_store(self, fault: Fault, names: Sequence[str]) -> Steps[None]:
        self._outages.append(names)
        self._store.away.update(names)
        yield fault.size
        self._outages.remove(names)
        self._store.away.clear()
        self._store.away.update(*self._outages)


def _is_of_idle_node(commit: Commit) -> bool:
    """During a long wait there are so many of these that hardly a fault would hit the program's own commits."""
    return bool(commit.changes) and all(each.key.kind == SWEEPS or _is_of_idle_limit(each) for each in commit.changes)


def _is_of_idle_limit(change: Change) -> bool:
    """It changes no holder and no request, as when its alarm has rung."""
    return change.key.kind.startswith(KIND_PREFIX) and not (isinstance(change, RowChange) and change.rows.written)
