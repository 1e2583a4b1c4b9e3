"""The collector under ``zc.run``: Python's own, or on request rare on a busy node and in time for large cycles."""

import asyncio
import gc
import os
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.node_process import ROOT
from tests.support.postgres_server import new_database
from zmqcluster.runtime.lifecycle import collector
from zmqcluster.runtime.lifecycle.collector import YOUNG_OBJECTS_MAX, Pacer
from zmqcluster.support.system.memory import resident_bytes

pytestmark = pytest.mark.skipif(resident_bytes() is None, reason="the memory cannot be read")
MB = 2**20

run_paced = partial(zc.run, pace_collector=True)


@pytest.fixture(autouse=True)
def default_threshold() -> Iterator[None]:
    before = gc.get_threshold()
    gc.set_threshold(2_000)
    yield
    gc.set_threshold(*before)


@pytest.fixture
def always_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collector, "BUSY_SHARE_MIN", -1)


class Memory:
    """The resident memory as the pacer sees it: what is used, and garbage that a collection frees."""

    def __init__(self) -> None:
        self.used, self.young, self.old = 100 * MB, 0, 0
        self.collections: list[int] = []
        self.reads: Counter[str] = Counter()  # by thread

    def read(self) -> int:
        self.reads[threading.current_thread().name] += 1
        return self.used + self.young + self.old

    def collect(self, generation: int) -> None:
        assert threading.current_thread() is threading.main_thread()
        self.collections.append(generation)
        self.young, self.old = 0, 0 if generation == 2 else self.old

    async def change(self, **sizes_mb: int) -> list[int]:
        """Return the collections that follow."""
        self.collections = []
        vars(self).update({name: size * MB for name, size in sizes_mb.items()})
        await self.read_by("MainThread", 2)
        return self.collections

    async def read_by(self, thread: str, count: int) -> None:
        until_count = self.reads[thread] + count
        while self.reads[thread] < until_count:
            await asyncio.sleep(0.001)


@pytest.fixture
def memory(monkeypatch: pytest.MonkeyPatch, always_busy: None) -> Memory:
    memory = Memory()
    monkeypatch.setattr(Pacer, "_resident_bytes", staticmethod(memory.read))
    monkeypatch.setattr(gc, "collect", memory.collect)
    monkeypatch.setattr(collector, "DECAY", 1)
    return memory


async def threshold() -> int:
    return gc.get_threshold()[0]


async def until_threshold(wanted: int) -> None:
    async with asyncio.timeout(30):
        while gc.get_threshold()[0] != wanted:
            await asyncio.sleep(0.001)


def test_collector_is_paced_only_on_request(memory: Memory, monkeypatch: pytest.MonkeyPatch) -> None:
    assert zc.run(threshold) == 2_000
    monkeypatch.setenv("ZMQCLUSTER_PACE_COLLECTOR", "true")
    assert zc.run(threshold) == YOUNG_OBJECTS_MAX
    assert zc.run(threshold, pace_collector=False) == 2_000


def test_engines_that_steps_drop_hold_at_most_twice_the_connections_of_a_script(tmp_path) -> None:
    """Only the collector closes the pool of an engine."""
    pytest.importorskip("sqlalchemy")
    program = "tests.support.runtime.dropped_engines"
    command = [sys.executable, "-m", program, new_database(), str(tmp_path / "state.db")]
    output = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    in_script, in_steps = map(int, output.split())
    assert in_script > 1
    assert in_steps <= 2 * in_script


def test_pacing_makes_young_collections_rarer_unless_the_program_has_chosen(memory: Memory) -> None:
    assert (run_paced(threshold), gc.get_threshold()[0]) == (YOUNG_OBJECTS_MAX, 2_000)
    gc.set_threshold(123)
    assert run_paced(threshold) == 123


def test_threshold_that_the_program_sets_later_stays(memory: Memory) -> None:
    async def main() -> None:
        gc.set_threshold(123)
        while any(thread.name == "zmqcluster-collector" for thread in threading.enumerate()):
            await asyncio.sleep(0.001)

    run_paced(main)
    assert gc.get_threshold()[0] == 123


def test_growth_starts_a_young_collection_and_a_full_one_if_that_is_not_enough(memory: Memory) -> None:
    async def main() -> None:
        assert await memory.change(young=15) == []
        assert await memory.change(young=25) == [1]
        assert await memory.change(old=25) == [1, 2]
        assert await memory.change(used=200) == [1, 2]
        assert await memory.change(young=35) == []
        await until_threshold(YOUNG_OBJECTS_MAX)

    run_paced(main)


@pytest.mark.parametrize(("used_mb", "collections"), [(105, [1]), (115, [1, 2])])
def test_node_that_falls_idle_collects_once(memory: Memory, monkeypatch, used_mb: int, collections: list[int]) -> None:
    async def main() -> None:
        assert await memory.change(used=used_mb) == []
        monkeypatch.setattr(collector, "BUSY_SHARE_MIN", 1000)
        await until_threshold(2_000)
        await memory.read_by("MainThread", 3)
        assert memory.collections == collections

    monkeypatch.setattr(collector, "PERIOD_S", 0.01)
    run_paced(main)


def test_loop_collects_while_the_thread_waits_for_the_gil(memory: Memory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Pacer, "_run", lambda pacer: None)
    assert run_paced(lambda: memory.change(young=25)) == [1]


def test_peak_is_forgotten(memory: Memory, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        assert await memory.change(used=400) == [1, 2]
        await memory.change(used=100)
        monkeypatch.setattr(collector, "PERIOD_S", 0)
        monkeypatch.setattr(collector, "DECAY", 0.9)
        await memory.read_by("zmqcluster-collector", 30)
        assert await memory.change(young=50) == [1]

    run_paced(main)


def test_disabled_collector_stays_off(memory: Memory) -> None:
    gc.disable()
    try:
        assert run_paced(lambda: memory.change(young=500)) == []
    finally:
        gc.enable()


def test_long_handler_and_idle_node_get_the_threshold_of_python(memory: Memory, monkeypatch) -> None:
    async def main() -> None:
        memory.young = 500 * MB
        while gc.get_threshold()[0] != 2_000:  # the loop does not turn
            pass
        await until_threshold(YOUNG_OBJECTS_MAX)
        monkeypatch.setattr(collector, "BUSY_SHARE_MIN", 1000)
        await until_threshold(2_000)
        monkeypatch.setattr(collector, "BUSY_SHARE_MIN", -1)
        await until_threshold(YOUNG_OBJECTS_MAX)

    run_paced(main)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_has_the_threshold_of_python(memory: Memory) -> None:
    async def main() -> int:
        if (child := os.fork()) == 0:
            os._exit(gc.get_threshold()[0] // 100)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    assert run_paced(main) == 20


@pytest.mark.parametrize("load", ["downloads", "sleepers", "kept_strings"])
def test_cycles_take_at_most_half_as_much_again_as_with_python(load: str) -> None:
    def peak_mb(kind: str) -> float:
        command = [sys.executable, "-m", "benchmarks.node.collector_loads", load, kind]
        return float(subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout.split()[1])

    assert peak_mb("paced") < 1.5 * peak_mb("python")
