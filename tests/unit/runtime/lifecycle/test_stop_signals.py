"""SIGTERM and SIGINT stop a program in order, a second SIGINT ends it at once. With real signals to this process."""

import asyncio
import contextlib
import logging
import os
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.loops import LoopFactory

LOG: list[str] = []
LONG_S = 30.0
SOON_S = 0.05  # after it, a loop that is not blocked has handled a signal


@pytest.fixture(autouse=True)
def log() -> Iterator[None]:
    LOG.clear()
    yield


@pytest.fixture
def before() -> Iterator[Any]:
    """The handler of SIGINT; it must be restored after the program."""
    handler = signal.getsignal(signal.SIGINT)
    yield handler
    assert signal.getsignal(signal.SIGINT) is handler


class Worker(zc.GenServer):
    """Stops at once, slowly, or with a blocked loop."""

    def init(self, how: str = "quick") -> None:
        zc.trap_exits()
        self.how = how
        has_started.set()

    async def terminate(self, reason: Any) -> None:
        LOG.append(f"stops: {reason!r}")
        is_stopping.set()
        if self.how == "slow":
            await asyncio.sleep(LONG_S)
        if self.how == "blocked":
            time.sleep(LONG_S)
        LOG.append("stopped")


has_started, is_stopping, has_handled_sigint = EVENTS = threading.Event(), threading.Event(), threading.Event()


@contextlib.contextmanager
def sending(*signals: signal.Signals) -> Iterator[None]:
    """Send the first signal when the worker has started, the second when it stops, the third after a SIGINT."""
    for event in EVENTS:
        event.clear()

    def send() -> None:
        for number, event in zip(signals, EVENTS, strict=False):
            assert event.wait(10)
            time.sleep(SOON_S)
            os.kill(os.getpid(), number)

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield
    finally:
        thread.join()


def tree(how: str) -> type[zc.Supervisor]:
    class Tree(zc.Supervisor):
        children = [zc.ChildSpec("worker", Worker, (how,), shutdown_s=None)]

    return Tree


@pytest.mark.usefixtures("before")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_first_signal_to_a_supervisor_then_it_stops_gracefully(number: signal.Signals) -> None:
    with sending(number):
        assert zc.run(tree("quick")) is None
    assert LOG == ["stops: Shutdown(detail=None)", "stopped"]


@pytest.mark.usefixtures("before")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_first_signal_to_a_function_then_its_supervisor_stops_gracefully(number: signal.Signals) -> None:
    async def main() -> None:
        await tree("quick").start_link()
        await zc.receive()

    with sending(number):
        assert zc.run(main) is None
    assert LOG == ["stops: Shutdown(detail=None)", "stopped"]


@pytest.mark.usefixtures("before")
@pytest.mark.parametrize("earlier", [(), (signal.SIGTERM,)], ids=["alone", "after SIGTERM"])
def test_second_sigint_while_a_supervisor_stops_then_the_program_ends_at_once(
    earlier: tuple[signal.Signals, ...],
    loop_factory: LoopFactory,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first SIGINT is graceful, also after SIGTERM. The next waits for it, or the kernel may merge the two."""

    def note_sigint(record: logging.LogRecord) -> bool:
        if record.getMessage().startswith("SIGINT: shutting down gracefully"):
            has_handled_sigint.set()
        return True

    caplog.set_level(logging.INFO, "zmqcluster.node")
    monkeypatch.setattr(logging.getLogger("zmqcluster.node"), "filters", [note_sigint])
    with sending(*earlier, signal.SIGINT, signal.SIGINT), pytest.raises(KeyboardInterrupt):
        zc.run(tree("slow"), loop_factory=loop_factory)
    assert LOG == ["stops: Shutdown(detail=None)"]


@pytest.mark.usefixtures("before")
def test_second_sigint_while_a_handler_blocks_the_loop_then_the_program_ends_at_once() -> None:
    with sending(signal.SIGINT, signal.SIGINT), contextlib.suppress(KeyboardInterrupt):
        zc.run(tree("blocked"))
    assert "stopped" not in LOG


class Blocking(zc.GenServer):
    """Blocks the loop whenever it is started."""

    def init(self) -> zc.Continue:
        return zc.Continue(None)

    def handle_continue(self, _: None) -> None:
        has_started.set()
        is_stopping.set()
        time.sleep(LONG_S)


@pytest.mark.usefixtures("before")
def test_second_sigint_while_a_server_blocks_the_loop_then_it_is_not_restarted(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Tree(zc.Supervisor):
        children = [Blocking]

    with sending(signal.SIGINT, signal.SIGINT), pytest.raises(KeyboardInterrupt):
        zc.run(Tree)
    assert f"SIGINT again: exiting at once, at {__file__}:" in caplog.text


@pytest.mark.usefixtures("before")
def test_second_sigint_while_a_supervisor_stops_after_main_then_it_is_not_waited_for() -> None:
    async def main() -> None:
        await tree("slow").start_link()
        await zc.receive()

    with sending(signal.SIGINT, signal.SIGINT), pytest.raises(KeyboardInterrupt):
        zc.run(main)
    assert LOG == ["stops: Shutdown(detail=None)"]


@pytest.mark.usefixtures("before")
def test_second_sigint_does_not_wait_for_stopping_applications() -> None:
    class App(zc.Application):
        children = [zc.ChildSpec("worker", Worker, ("slow",), shutdown_s=None)]

    async def main() -> None:
        await App.start()
        await zc.receive()

    with sending(signal.SIGINT, signal.SIGINT), pytest.raises(KeyboardInterrupt):
        zc.run(main)
    assert LOG == ["stops: Shutdown(detail=None)"]


@pytest.mark.usefixtures("before")
def test_signal_while_a_thread_of_the_program_runs_then_a_warning_names_it(caplog: pytest.LogCaptureFixture) -> None:
    released = threading.Event()
    thread = threading.Thread(target=released.wait, name="importer")

    async def main() -> None:
        thread.start()
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(LONG_S)

    try:
        zc.run(main)
    finally:
        released.set()
        thread.join()
    assert "the program's own threads: importer" in caplog.text


class Interrupted:
    """A topology that sends the signal during the start of the node."""

    any_port = True

    def __init__(self, number: signal.Signals) -> None:
        self.number = number

    async def start(self, node: zc.Node) -> None:
        os.kill(os.getpid(), self.number)
        await asyncio.sleep(LONG_S)

    async def stop(self) -> None:
        LOG.append("left")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_while_the_node_starts_then_it_leaves_and_main_does_not_run(number: signal.Signals, before: Any) -> None:
    async def main() -> None:
        LOG.append("ran")

    assert zc.run(main, name="starts@127.0.0.1", topologies=[Interrupted(number)]) is None
    assert LOG == ["left"]
