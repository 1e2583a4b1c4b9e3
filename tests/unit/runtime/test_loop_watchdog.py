"""The watchdog thread logs the stack of a callback that blocks the loop. In real time, about 20 ms."""

from __future__ import annotations

import asyncio
import ctypes
import logging
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.loops import LoopFactory
from zmqcluster import telemetry
from zmqcluster.runtime.loop_watchdog import Watchdog

LIMIT_MS = 20
NAME = "a@127.0.0.1:7100"
USLEEP = ctypes.PyDLL(None).usleep


@pytest.fixture
def watchdog() -> Iterator[Watchdog]:
    watchdog = Watchdog(NAME, LIMIT_MS)
    yield watchdog
    watchdog.stop()
    watchdog.stop()


@pytest.fixture
def stalls() -> Iterator[list[dict[str, Any]]]:
    events: list[dict[str, Any]] = []
    telemetry.attach("test", "zmqcluster.loop.stalled", lambda _, fields: events.append(dict(fields)))
    yield events
    telemetry.detach("test", "zmqcluster.loop.stalled")


def ms_since(at_s: float) -> float:
    return (time.monotonic() - at_s) * 1000


def compute(is_over: Callable[[], bool]) -> None:
    while not is_over():
        pass


def hold_the_gil(is_over: Callable[[], bool]) -> None:
    while not is_over():
        USLEEP(2 * LIMIT_MS * 1000)


def test_a_rest_is_no_block_but_a_block_after_its_early_end_is_logged(
    watchdog: Watchdog, caplog: pytest.LogCaptureFixture
) -> None:
    watchdog.turned()
    watchdog.rest(3_600.0)
    caplog.clear()
    time.sleep(3 * LIMIT_MS / 1000)
    assert caplog.messages == []
    watchdog.wake()
    compute(lambda: "has been blocked" in caplog.text)


@pytest.mark.parametrize("hang", [compute, hold_the_gil])
def test_blocked_loop_then_its_stack_is_logged_and_in_telemetry(
    hang: Any,
    watchdog: Watchdog,
    stalls: list[dict[str, Any]],
    loop_factory: LoopFactory,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The loop is blocked until the thread has logged it; when that runs depends on the machine."""

    async def main() -> float:
        watchdog.turned()
        caplog.clear()  # the start of the loop may take long too
        began_s = time.monotonic()
        hang(caplog.records.__len__)  # has no frame: without the GIL only the innermost one is logged
        hung_ms = ms_since(began_s)
        watchdog.turned()
        return hung_ms

    with caplog.at_level(logging.WARNING, "zmqcluster.node"), asyncio.Runner(loop_factory=loop_factory) as runner:
        hung_ms = runner.run(main())
    blocked, *_, after = caplog.records
    assert hang.__name__ in blocked.getMessage() and NAME in blocked.getMessage()
    stack, _, advice = blocked.getMessage().rpartition("\n")
    assert "asyncio" not in stack  # only the frames of the callback
    assert "await asyncio.to_thread(" in advice
    assert blocked.zmqcluster["event"] == "loop.stalled"  # type: ignore[attr-defined]
    assert "has resumed" in after.getMessage()
    stall = stalls[-1]
    assert stall["node"] == NAME and stall["lag_ms"] >= hung_ms - 1 and hang.__name__ in stall["stack"]


def test_blocked_loop_then_while_blocked_is_called_repeatedly() -> None:
    done: list[None] = []
    watchdog = Watchdog(NAME, LIMIT_MS, lambda: done.append(None))
    compute(lambda: len(done) > 2)
    watchdog.stop()


def test_loop_that_turns_then_no_log_and_no_telemetry(
    watchdog: Watchdog, stalls: list[dict[str, Any]], caplog: pytest.LogCaptureFixture
) -> None:
    watchdog._limit_s = 10.0  # longer than any pause of this machine
    for _ in range(10):
        watchdog.turned()
    assert stalls == [] and caplog.records == []


def test_stop_then_the_thread_has_ended(watchdog: Watchdog) -> None:
    watchdog.stop()
    assert not watchdog._thread.is_alive()
