"""The watchdog logs a block of the loop with its cause, or none. In real time, about 20 ms."""

import asyncio
import ctypes
import logging
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.loops import LoopFactory
from zmqcluster import telemetry
from zmqcluster.runtime import loop_watchdog
from zmqcluster.runtime.loop_watchdog import Repeats, Stack, Watchdog
from zmqcluster.support.system import processes

LIMIT_MS = 20
NAME = "a@127.0.0.1:7100"
USLEEP = ctypes.PyDLL(None).usleep


@pytest.fixture(autouse=True)
def loadavg(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The host is not overloaded, unless the test writes this file."""
    monkeypatch.setattr(processes, "LOADAVG", tmp_path / "loadavg")
    return processes.LOADAVG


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
    assert f"in {hang.__name__}\n" in blocked.getMessage() and NAME in blocked.getMessage()
    assert "asyncio/" not in blocked.getMessage()  # only the frames of the callback
    assert blocked.zmqcluster["event"] == "loop.stalled"  # type: ignore[attr-defined]
    assert "has resumed" in after.getMessage()
    stall = stalls[-1]
    assert stall["node"] == NAME and stall["lag_ms"] >= hung_ms - 1 and hang.__name__ in stall["stack"]


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Scene:
    caplog.set_level(logging.INFO, "zmqcluster.node")
    scene = Scene()
    monkeypatch.setattr(loop_watchdog, "time", scene)
    monkeypatch.setattr(loop_watchdog, "gc", scene)
    scene.start()
    return scene


class Scene:
    """A watchdog with a limit of 1 s, whose clocks and looks the test controls. The test's thread is the loop."""

    def __init__(self) -> None:
        self.now_s = self.loop_cpu_s = self.other_cpu_s = 0.0
        self.collections_count = 0

    def start(self) -> None:
        self.watchdog = Watchdog(NAME, 1_000)
        self.watchdog.stop()

    def monotonic(self) -> float:
        return self.now_s

    def thread_time(self) -> float:
        return self.loop_cpu_s

    def process_time(self) -> float:
        return self.loop_cpu_s + self.other_cpu_s

    def get_stats(self) -> list[dict[str, int]]:
        return [{"collections": self.collections_count}]

    def look(self, after_s: float, late_s: float = 0.0) -> None:
        self.now_s += after_s
        self.watchdog._look(late_s)

    def turn(self, after_s: float = 0.0) -> None:
        self.now_s += after_s
        self.watchdog.turned()


def read_device(scene: Scene, late_s: float = 0.0) -> None:
    scene.look(1.5, late_s)
    scene.look(0.2)
    scene.turn()


def test_code_that_two_punctual_looks_find_is_blamed_with_advice(
    scene: Scene, caplog: pytest.LogCaptureFixture
) -> None:
    read_device(scene)
    blocked, resumed = caplog.messages
    assert "in read_device\n" in blocked and blocked.endswith("await asyncio.to_thread(function, *arguments)")
    assert resumed.endswith("has resumed after 1700 ms")


def test_code_that_runs_after_a_pause_gets_no_advice(scene: Scene, caplog: pytest.LogCaptureFixture) -> None:
    read_device(scene, late_s=0.5)
    (blocked,) = caplog.messages
    assert "The cause is unknown" in blocked and "need not be the cause" in blocked and "to_thread" not in blocked


def test_our_own_stack_is_not_shown_for_a_pause(
    scene: Scene, stalls: list[dict[str, Any]], caplog: pytest.LogCaptureFixture
) -> None:
    """The loop is at the same line of the library for two looks. Only a hang there shows that line."""
    release = threading.Event()
    loop = threading.Thread(target=release.wait)
    loop.start()
    scene.watchdog._loop_thread = loop.ident or 0
    try:
        read_device(scene)
        assert "The cause is unknown" in caplog.text and "File" not in caplog.text and stalls[0]["stack"] == ""
        scene.look(1)
        scene.look(5)
    finally:
        release.set()
        loop.join()
    assert "threading.py" in caplog.messages[-1] and "to_thread" not in caplog.text


@pytest.mark.parametrize(
    ("loop_cpu_s", "other_cpu_s", "does_collect", "cause"),
    [
        (0.1, 0.1, True, "The cause is unknown"),
        (0.0, 4.0, True, "A full garbage collection ran"),
        (0.1, 4.0, False, "Other threads computed"),
        (4.0, 0.1, False, "The loop itself computed"),
    ],
)
def test_cause_of_an_ended_block_is_what_has_used_the_cpu(
    loop_cpu_s: float,
    other_cpu_s: float,
    does_collect: bool,
    cause: str,
    scene: Scene,
    caplog: pytest.LogCaptureFixture,
) -> None:
    scene.loop_cpu_s, scene.other_cpu_s = loop_cpu_s, other_cpu_s
    scene.collections_count += does_collect
    scene.turn(5)
    (record,) = caplog.records
    assert cause in record.getMessage() and "to_thread" not in record.getMessage()
    assert record.levelno == (logging.INFO if "unknown" in cause else logging.WARNING)


def test_repeats_are_summarised_and_a_new_cause_is_still_told(
    scene: Scene, stalls: list[dict[str, Any]], caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(457):
        scene.turn(2)
    assert [record.levelname for record in caplog.records] == ["INFO", *4 * ["WARNING"]]
    assert "has happened 256 times" in caplog.messages[-1]
    assert len(stalls) == 457
    read_device(scene)
    assert "in read_device" in caplog.text


def test_overloaded_host_is_named_and_is_a_warning_only_if_it_continues(
    scene: Scene, loadavg: Path, stalls: list[dict[str, Any]], caplog: pytest.LogCaptureFixture
) -> None:
    loadavg.write_text("0.52 0.40 0.31 90000/91000 4711\n")
    for _ in range(64):
        scene.look(1, late_s=1)
        scene.look(7, late_s=7)
        scene.turn()
    assert [record.levelname for record in caplog.records] == [*3 * ["INFO"], "WARNING"]
    assert all("The host is overloaded" in text and "File" not in text for text in caplog.messages)
    assert len(stalls) == 64


def test_overload_that_has_ended_does_not_explain_a_block(
    scene: Scene, loadavg: Path, caplog: pytest.LogCaptureFixture
) -> None:
    loadavg.write_text("90000.00 90000.00 90000.00 2/91000 4711\n")
    scene.turn(2)
    assert "The cause is unknown" in caplog.text


def test_code_that_blocks_is_blamed_on_an_overloaded_host_too(
    scene: Scene, loadavg: Path, caplog: pytest.LogCaptureFixture
) -> None:
    loadavg.write_text("0.52 0.40 0.31 90000/91000 4711\n")
    read_device(scene)
    assert "in read_device" in caplog.text and caplog.records[0].levelno == logging.WARNING


@pytest.mark.parametrize(("package", "is_of_user"), [("namedtuple_Point", False), ("None", False), ("__main__", True)])
def test_generated_code_is_not_taken_for_code_of_the_user(package: str, is_of_user: bool) -> None:
    assert Stack((("<string>", 1, "<lambda>", package),)).has_user_code == is_of_user


def test_cause_is_logged_again_if_it_is_far_longer_or_after_an_hour() -> None:
    repeats = Repeats()
    blocks = [(0, 1), (10, 1), (20, 1), (20, 5), (3_000, 1), (4_000, 1), (9_000, 1)]
    assert [repeats.add("cause", *each) for each in blocks] == [1, None, None, 3, None, 5, 1]


def test_ever_new_causes_do_not_flood() -> None:
    repeats = Repeats()
    logged = [cause for cause in range(1_000) if repeats.add(cause, cause, 1)]
    assert len(logged) == loop_watchdog.CAUSES_MAX + 5


def test_blocked_loop_then_while_blocked_is_called_repeatedly() -> None:
    done: list[None] = []
    watchdog = Watchdog(NAME, LIMIT_MS, lambda: done.append(None))
    compute(lambda: len(done) > 2)
    watchdog.stop()


def test_blocked_loop_then_its_file_exists_until_it_turns(tmp_path: Path) -> None:
    path = tmp_path / "a.blocked"
    watchdog = Watchdog(NAME, LIMIT_MS, paths=[path])
    compute(lambda: path.exists() and '"compute"' in path.read_text(encoding="ascii"))
    while path.exists():
        watchdog.turned()
    compute(path.exists)
    watchdog.stop()
    assert not path.exists()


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


def test_a_look_just_after_our_own_import_does_not_hide_that_cause(
    watchdog: Watchdog, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    watchdog.stop()  # the test takes the looks itself
    caller = ("asynchronous.py", 1, "consume", "zmqcluster")
    importing = Stack((caller, ("<frozen importlib._bootstrap>", 1, "_find_and_load", "importlib")))
    watchdog._turned_s = time.monotonic()
    caplog.clear()
    with caplog.at_level(logging.INFO, "zmqcluster"):
        for stack in (importing, importing, Stack((caller,))):
            monkeypatch.setattr(Stack, "of_callback", lambda _, stack=stack: stack)
            watchdog._turned_s -= 1.0
            watchdog._block.since_s = watchdog._turned_s  # the same block, a second older
            watchdog._look(0.0)
        watchdog.turned()
    (record,) = caplog.records
    assert record.levelname == "INFO" and "has imported a part of itself" in record.getMessage()
