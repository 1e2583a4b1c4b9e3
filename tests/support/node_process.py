"""Node in an OS process of its own, which reads commands from stdin and prints events and answers.

    test ── stdin:  connect b@…   disconnect b@…   flood b@… 1000   nodes   state b@…   block 2.0 ──>  child
    test <─ stdout: ready   up b@…   down b@… left   message 17   true   error …                 ──  child

The ``inbox`` process of the child monitors the other nodes, and prints its messages in their order.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import importlib
import logging
import multiprocessing
import os
import queue
import resource
import signal
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from random import SystemRandom
from types import TracebackType
from typing import IO, Any

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.forked_program import ROOT, ForkedProgram
from tests.support.nodes.message_stream import StreamReceiver, send_stream
from zmqcluster.errors import ClusterError, NotInProcess
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import receive, send
from zmqcluster.tools.monitoring import inspect

files: list[IO[str]] = []  # opened by ``exhaust_descriptors``
stream_end = asyncio.Event()
WITHIN_S = 30.0  # generous for a busy machine

ALL_PORTS = range(12_000, 19_900, 2)  # below the ephemeral range; --processes 2 also takes the next port
WORKER_NUMBER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
WORKERS_COUNT = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
PORTS = ALL_PORTS[WORKER_NUMBER % WORKERS_COUNT :: WORKERS_COUNT]  # the share of this worker of pytest-xdist
_recent_ports: deque[int] = deque(maxlen=min(500, len(PORTS) // 2))


def free_port() -> int:
    """Return a free port that no other worker chooses; none of the last ones, which may not be in use yet."""
    while True:
        port = SystemRandom().choice(PORTS)
        if port in _recent_ports:
            continue
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            _recent_ports.append(port)
            return port


def free_name(name: str) -> str:
    return f"{name}@127.0.0.1:{free_port()}"


def await_text(log: Path, text: str) -> None:
    """Wait until ``log`` contains ``text``, which may be written after the event is visible elsewhere."""
    deadline_s = time.monotonic() + WITHIN_S
    while text not in (said := log.read_text()):
        assert time.monotonic() < deadline_s, f"{text!r} was not logged within {WITHIN_S} s, but\n{said}"
        time.sleep(0.01)


class NodeProcess:
    """Handle of the test process to such a node.

    Args:
        name: name of the node.
        run_dir: run directory of the nodes of one test.
        topology: "local", the names of a static topology separated by commas, or an expression: "HostsFile('hosts')".
        timing: name of a preset.
        expects: the expected first line of output.
        enter: called in the new process first, as to enter a network namespace.
        loop: "asyncio" or "uvloop".
    """

    def __init__(
        self,
        name: str,
        run_dir: Path,
        *,
        cookie: str = COOKIE,
        topology: str = "",
        timing: str = "local",
        expects: str = "ready",
        enter: Callable[[], None] | None = None,
        loop: str = "asyncio",
    ) -> None:
        self.name = name
        self.lines: list[str] = []
        self._read_count = {True: 0, False: 0}  # lines read so far: of answers, and of events
        self._arrived: queue.Queue[str] = queue.Queue()
        self._log = run_dir / f"{name}.log"
        environment = os.environ | {"ZMQCLUSTER_RUN_DIR": str(run_dir), "PYTHONPATH": str(ROOT)}
        arguments = (name, cookie, topology, timing, loop)
        self._child = ForkedProgram(serve, arguments, environment, self._log, enter)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        try:
            self.expect(expects)
        except BaseException:
            self.__exit__(None, None, None)
            raise

    def _read(self) -> None:
        for line in self._child.stdout:
            self._arrived.put(line.rstrip("\n"))
        self._arrived.put("end of output")

    def tell(self, command: str) -> None:
        self._child.stdin.write(command + "\n")
        self._child.stdin.flush()

    def ask(self, command: str) -> str:
        """Send a command, and return its answer."""
        self.tell(command)
        return self.expect("=").removeprefix("=").strip()

    def expect(self, start: str, within_s: float = WITHIN_S) -> str:
        """Return the next line that begins with ``start``. Answers and events are read independently."""
        deadline_s = time.monotonic() + within_s
        is_answer = start.startswith("=")
        while True:
            while self._read_count[is_answer] < len(self.lines):
                self._read_count[is_answer] += 1
                line = self.lines[self._read_count[is_answer] - 1]
                if line.startswith(start):
                    return line
            try:
                self._take(max(0.0, deadline_s - time.monotonic()))
            except queue.Empty:
                raise AssertionError(
                    f"{self.name} did not say {start!r} within {within_s} s, but {self.lines[-20:]}\n{self.log()}"
                ) from None

    def _take(self, within_s: float) -> None:
        self.lines.append(self._arrived.get(timeout=within_s))

    def expect_peers(self, *others: NodeProcess) -> None:
        """Wait until exactly these nodes are connected."""
        names, deadline_s = sorted(other.name for other in others if other is not self), time.monotonic() + WITHIN_S
        while (connected := self.ask("nodes").split()) != names:
            assert time.monotonic() < deadline_s, f"{self.name} is connected to {connected}, not {names}\n{self.log()}"
            time.sleep(0.01)

    def seen(self) -> set[str]:
        """Return the connected peers by the first letter of their names."""
        self._take_all()
        up: set[str] = set()
        for line in self.lines:
            match line.split(" "):
                case ["up", peer]:
                    up.add(peer[0])
                case ["down", peer, _]:
                    up.discard(peer[0])
        return up

    def _take_all(self) -> None:
        with contextlib.suppress(queue.Empty):
            while True:
                self._take(0.0)

    def events(self) -> list[str]:
        """Return the nodeups and nodedowns so far, with the first letters of the names."""
        told = [line.split(" ") for line in self.lines if line.startswith(("up ", "down "))]
        return [" ".join([what, name[0], *reason]) for what, name, *reason in told]

    def log(self) -> str:
        return self._log.read_text()

    def await_log(self, text: str) -> None:
        await_text(self._log, text)

    def signal(self, number: signal.Signals) -> None:
        self._child.send_signal(number)

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self._child.kill()
        self._child.wait()

    def __enter__(self) -> NodeProcess:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()
        self._reader.join()
        self._child.close()


# --- the child


def say(*words: object) -> None:
    print(*words, flush=True)


async def inbox(node: Node) -> None:
    """Print the messages; of a flood only the first and the last number, and those after gaps."""
    node.monitor_nodes(node.scheduler.pids()[0])
    last = 0
    while True:
        match await receive():
            case NodeUp(peer):
                say("up", peer)
            case NodeDown(peer, reason):
                say("down", peer, reason)
            case ("flood", number, count):
                if number == 1 or number == count or number != last + 1:
                    say("message", number)
                last = number


async def flood(peer: str, count: int) -> None:
    for number in range(1, count + 1):
        send(("inbox", peer), ("flood", number, count))
        if number % 100 == 0:
            await asyncio.sleep(0)


async def ask_receiver() -> None:
    send(StreamReceiver.NAME, "report")


def compute(seconds: float) -> None:
    """Run Python code that blocks the event loop, but releases the GIL now and then."""
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        pass


def hold_the_gil(seconds: float) -> None:
    """Call a C function that keeps the GIL."""
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))


def send_and_wait(seconds: float) -> None:
    """Behave as a forked worker of a process pool, which is not a process of the node and outlives its parent."""
    try:
        send("inbox", "from a child")
    except NotInProcess:
        time.sleep(seconds)


def exhaust_descriptors() -> int:
    """Open files up to the limit of descriptors, as a server with too many clients does."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
    with contextlib.suppress(OSError):
        while True:
            files.append(open(os.devnull))  # noqa: SIM115
    return len(files)


async def obey(node: Node, command: str) -> None:
    match command.split():
        case ["connect", peer]:
            say("=", await node.connect(peer))
        case ["disconnect", peer]:
            say("=", node.disconnect(peer))
        case ["nodes"]:
            say("=", *node.nodes())
        case ["flood", peer, count]:
            node.scheduler.spawn(flood(peer, int(count)))
        case ["state", peer]:
            say("=", node.state(peer))
        case ["block", seconds]:
            say("= blocked")
            time.sleep(float(seconds))  # blocks the event loop
        case ["compute", seconds]:
            say("= computing")
            compute(float(seconds))
        case ["hold", seconds]:
            say("= holding")
            hold_the_gil(float(seconds))
        case ["fork", seconds]:
            child = multiprocessing.get_context("fork").Process(target=send_and_wait, args=(float(seconds),))
            child.start()
            say("=", child.pid)
        case ["exhaust"]:
            say("=", exhaust_descriptors())
        case ["stream", peer, per_s]:
            node.scheduler.spawn(send_stream(node, peer, int(per_s), stream_end, say))
        case ["end", "stream"]:
            stream_end.set()
        case ["inspect"]:
            node.scheduler.spawn(inspect.serve())
            say("= inspected")
        case ["listen"]:
            StreamReceiver(node, say).start()
            say("= listening")
        case ["heard"]:
            node.scheduler.spawn(ask_receiver())
        case ["stop"]:
            await node.stop()
            say("= stopped")


class PublicNames(dict[str, Any]):
    """All that ``zmqcluster`` exports, imported when it is used."""

    def __missing__(self, name: str) -> Any:
        return getattr(zc, name)


def topologies(text: str) -> list[Any]:
    """Return the topologies that ``text`` means, as ``NodeProcess`` describes it."""
    if text == "local":
        return [Local()]
    if text.endswith(")"):
        return [eval(text, {}, PublicNames(import_module=importlib.import_module))]
    return [Static(text.split(","))] if text else []


async def commands() -> Iterator[str]:  # type: ignore[misc]
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := await reader.readline():
        yield line.decode()


async def main(name: str, cookie: str, topology: str, timing: str) -> None:
    node = Node(name, cookie=cookie or None, topologies=topologies(topology), timing=getattr(Timing, timing)())
    try:
        await node.start()
    except ClusterError as error:
        say("failed", type(error).__name__)
        return
    node.scheduler.spawn(inbox(node), name="inbox")
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: tasks.append(leave(node)))
    tasks: list[asyncio.Task[None]] = []
    say("ready")
    async for command in commands():  # type: ignore[attr-defined]
        await obey(node, command)


def leave(node: Node) -> asyncio.Task[None]:
    async def leaving() -> None:
        node.scheduler.close()
        await node.stop()
        os._exit(0)

    return asyncio.get_running_loop().create_task(leaving())


def serve(name: str, cookie: str, topology: str, timing: str, loop: str) -> None:
    """Run the node until its input ends."""
    logging.basicConfig(level=logging.INFO)
    with asyncio.Runner(loop_factory=importlib.import_module(loop).new_event_loop) as runner:
        runner.run(main(name, cookie, topology, timing))
