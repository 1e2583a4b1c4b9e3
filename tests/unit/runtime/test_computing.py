"""Functions that compute in threads: who lowers the switch interval, who restores it, and what is logged."""

import asyncio
import contextlib
import os
import sys
import threading
import warnings

import pytest

import zmqcluster as zc
from zmqcluster.runtime import computing, thread_pool
from zmqcluster.support.system.clocks import HAS_CPU_CLOCKS

pytestmark = pytest.mark.skipif(
    not HAS_CPU_CLOCKS or not sys._is_gil_enabled(),
    reason="needs a GIL, and CPU clocks for threads",
)

DEFAULT_US = 5_000


@pytest.fixture(autouse=True)
def quick_watch(monkeypatch):
    monkeypatch.setattr(thread_pool, "WATCH_S", 0.01)
    monkeypatch.setattr(computing, "LASTING_S", 0.05)
    monkeypatch.setattr(computing, "CPU_SHARE_MIN", 0.001)  # whatever else the machine runs
    yield
    sys.setswitchinterval(0.005)


def interval_us() -> int:
    return round(sys.getswitchinterval() * 1e6)


def render(has_computed: threading.Event, may_end: threading.Event) -> None:
    while not has_computed.is_set():
        pass
    may_end.wait()


async def until(condition) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.01)


@contextlib.asynccontextmanager
async def rendering(caplog):
    """Compute until that is logged, and during the block. The event ends the computation, but not the function."""
    has_computed, may_end = threading.Event(), threading.Event()
    work = asyncio.ensure_future(asyncio.to_thread(render, has_computed, may_end))
    try:
        await until(lambda: "the function render computes in a thread, at " in caplog.text)
        yield has_computed
    finally:
        has_computed.set()
        may_end.set()
        await work


def test_the_interval_is_low_only_while_a_function_computes(caplog):
    async def main():
        async with rendering(caplog) as has_computed:
            await until(lambda: interval_us() == computing.LOW_INTERVAL_US)
            has_computed.set()
            await until(lambda: interval_us() == DEFAULT_US)

    zc.run(main)
    (message,) = caplog.messages
    assert "ProcessPoolExecutor" in message


def test_the_end_of_the_node_and_a_fork_restore_it(caplog):
    async def main():
        async with rendering(caplog):
            await until(lambda: interval_us() == computing.LOW_INTERVAL_US)
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # of a fork beside threads
                child = os.fork()
            if child == 0:
                os._exit(interval_us() != DEFAULT_US)
            assert os.waitpid(child, 0)[1] == 0

    zc.run(main)
    assert interval_us() == DEFAULT_US


@pytest.mark.parametrize("is_set_before", [True, False], ids=["before", "meanwhile"])
def test_an_interval_of_the_program_stays(is_set_before, caplog):
    async def main():
        async with rendering(caplog):
            if not is_set_before:
                sys.setswitchinterval(0.004)
            assert interval_us() == 4_000

    if is_set_before:
        sys.setswitchinterval(0.004)
    zc.run(main)
    assert interval_us() == 4_000


@pytest.mark.parametrize("guest", ["running", "Background", "run in a thread"])
def test_a_guest_logs_and_leaves_the_interval_alone(guest, caplog):
    seen = []

    async def main():
        async with rendering(caplog):
            seen.append(interval_us())

    async def in_block():
        async with zc.running(threads_max=2):
            await main()

    if guest == "running":
        asyncio.run(in_block())
    elif guest == "Background":
        with zc.Background() as background:
            background.run(main)
    else:
        thread = threading.Thread(target=zc.run, args=(main,))
        thread.start()
        thread.join()
    assert seen == [DEFAULT_US]


@pytest.mark.parametrize("releases_gil", [True, False], ids=["computes without the GIL", "waits"])
def test_a_function_that_leaves_the_gil_to_others_changes_nothing(releases_gil, monkeypatch, caplog):
    monkeypatch.setattr(computing, "_is_gil_contended", lambda: not releases_gil)
    has_computed, may_end = threading.Event(), threading.Event()
    if not releases_gil:
        has_computed.set()

    async def main():
        work = asyncio.ensure_future(asyncio.to_thread(render, has_computed, may_end))
        await asyncio.sleep(0.15)
        seen_us = interval_us()
        has_computed.set()
        may_end.set()
        await work
        return seen_us

    assert zc.run(main) == DEFAULT_US
    assert not caplog.messages
