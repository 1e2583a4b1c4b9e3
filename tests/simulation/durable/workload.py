"""The base of the campaigns that use ``check_faults``: callers on all nodes, for as long as the faults last."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any, ClassVar, Self

import zmqcluster as zc
from tests.simulation.durable.campaigns import shards_of
from tests.simulation.durable.durable_campaign import TIMING
from tests.support.layouts import with_shards
from zmqcluster.stores.row_store import Stage
from zmqcluster.testing import FaultRun, check_faults, note
from zmqcluster.testing.simulated_store import Commit

BURSTS_COUNT = 2  # of calls in the run without faults, over whose commits the faults are spread
BURSTS_MAX = 40
PAUSES_S = (0.005, 0.02, 0.05, 0.1, 0.2, 0.8)
IDLE_S = 2.5  # the workers go to sleep, some with work that is not due yet
IDLE_SHARE = 0.05
FAULTY_PAUSE_S = (0.1, 2.5)  # from and to
POLL_S = 0.05
WITHIN_S = 240.0


class Workload:
    """The callers and the checks of one run. A subclass has the workers."""

    children: ClassVar[Sequence[Any]]
    nodes: ClassVar = 3

    def __init__(self, run: FaultRun, stack: ExitStack) -> None:
        self.faults, self.simulation, self.store = run.faults, run.simulation, run.store
        self.chance = run.simulation.chance
        self.problems: list[str] = []
        self.counts: Counter[str] = Counter()  # of what has happened
        self._hosts = list(run.children)
        self._is_calling = False
        shards = shards_of(self.simulation.seed)
        stack.enter_context(with_shards(shards))
        self.simulation.trace.add("workers", f"shards={shards}")
        self.simulation.timing = replace(self.simulation.timing, hung_ms=TIMING.hung_ms)
        self.simulation.on_start = self.on_start
        self.store.present_stage = self.chance.choice([Stage.NEW, Stage.SHARED, Stage.UPGRADED])
        self.store.on_commit.append(self.on_commit)

    @classmethod
    def run_seeds(cls, seeds: Iterable[int], *, prints: bool = False) -> Counter[str]:
        """Return how often each event has happened. ``prints`` the trace of the last run, also after a failure."""
        current: list[Self] = []
        counts: Counter[str] = Counter()

        @contextmanager
        def setup(run: FaultRun) -> Iterator[None]:
            with ExitStack() as stack:
                current[:] = [cls(run, stack)]
                yield
            counts.update(current[0].counts)
            counts.update(entry.event for entry in run.simulation.trace.entries)
            counts.update(fault.kind for fault, _ in run.faults.begun)

        try:
            check_faults(
                lambda: current[0].scenario(),
                *cls.children,
                invariant=lambda: current[0].invariant(),
                always=lambda: current[0].assert_no_problems(),
                seeds=seeds,
                setup=setup,
                retry_calls=False,
                kill_at_commits=False,
                nodes=cls.nodes,
                within_s=WITHIN_S,
            )
        finally:
            if prints:
                print(current[0].simulation.trace.tail(100_000))
        return counts

    @classmethod
    def run_seed(cls, seed: int, *, prints: bool = False) -> None:
        cls.run_seeds([seed], prints=prints)

    # --- for a subclass

    def call_some(self) -> None:
        """Call random workers from random nodes, without waiting for the replies."""
        raise NotImplementedError

    def call_through_stop(self, node: str) -> None:
        """Call from ``node`` while another one stops with a commit in doubt, so that the successors commit."""
        raise NotImplementedError

    def read_on(self, node: str) -> None:
        raise NotImplementedError

    def on_commit(self, commit: Commit) -> None:
        raise NotImplementedError

    async def invariant(self) -> None:
        raise NotImplementedError

    def check(self) -> None:
        """Make the checks that are too slow for each commit."""
        self.assert_no_problems()

    # --- the load

    @property
    def awake(self) -> list[str]:
        return [name for name in self.simulation.responsive if name in self._hosts]

    @property
    def skew_s(self) -> float:
        return max(self.simulation.clocks.values())

    async def scenario(self) -> None:
        """It ends with a kill: no later call makes up for the hints, timers and pushes that the node takes with it."""
        self._is_calling, faults = True, self.faults
        for _ in range(BURSTS_MAX if faults.planned else BURSTS_COUNT):
            if self.awake and [each.kind for each in faults.active] == ["stop_after_lost_answer"]:
                self.call_through_stop(self.chance.choice(self.awake))
                await asyncio.sleep(1.0)
            else:
                self.call_some()
                await self._pause()
            self.check()
            if len(faults.begun) == len(faults.planned) > 0 and not faults.active:
                break
        if faults.planned:
            self.call_some()
            await asyncio.sleep(self.chance.choice(PAUSES_S))
            if self.awake:
                self.simulation.crash(self.chance.choice(self.awake))
        self._is_calling, self.store.loss_share = False, 0.0

    async def _pause(self) -> None:
        """The end of a fault ends the pause: then stale workers have not ended yet."""
        if not (active_count := len(self.faults.active)):
            await asyncio.sleep(IDLE_S if self.chance.random() < IDLE_SHARE else self.chance.choice(PAUSES_S))
            return
        for _ in range(round(self.chance.uniform(*FAULTY_PAUSE_S) / POLL_S)):
            if len(self.faults.active) >= active_count:
                await asyncio.sleep(POLL_S)

    def on_start(self, node: zc.Node) -> None:
        if not node.is_client():
            self.simulation.at(node.name, lambda: zc.spawn(self._read_at_reunions))

    async def _read_at_reunions(self) -> None:
        zc.monitor_nodes()
        name, lost = zc.node().name.partition("@")[0], set()
        while True:
            match await zc.receive():
                case zc.NodeDown(peer):
                    lost.add(peer)
                case zc.NodeUp(peer) if peer in lost and self._is_calling and name in self.awake:
                    self.read_on(name)

    async def attempt(self, what: str, method: Callable[..., Any], *arguments: Any) -> bool:
        """Return whether a call was acknowledged. After an error it may have counted, or will."""
        try:
            await method(*arguments)
        except zc.ClusterError as error:
            note(f"{what}: {type(error).__name__}")
            return False
        note(f"{what}: done")
        return True

    # --- checks

    def count(self, event: str, detail: str = "") -> None:
        self.counts[event] += 1
        self.simulation.trace.add("store", event + detail)

    def assert_no_problems(self) -> None:
        assert not self.problems, "\n".join(self.problems)

    async def wait_for_none(self, violations: Callable[[], list[str]], within_s: float) -> None:
        deadline_s = self.simulation.loop.time() + within_s
        while (found := violations()) and self.simulation.loop.time() < deadline_s:
            await asyncio.sleep(0.25)
        self.problems += found
        self.check()
