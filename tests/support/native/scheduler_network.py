"""Schedulers connected in memory: the core without a session protocol, sockets or real time.

    a ──CallableFrameSender──> wire (a, b) ──feed_bytes──> b       a wire is a list of frames; transfer() delivers them
    a <──feed_bytes────── wire (b, a) <──CallableFrameSender── b

``run()`` runs the loop and delivers frames until nothing is left. ``connect`` begins a session, ``cut`` ends it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from itertools import count
from typing import Any

from zmqcluster import _core as core
from zmqcluster.ids import Pid
from zmqcluster.native.frame_io import CallableFrameSender
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.testing.virtual_loop import VirtualLoop

DATA_HEADER_BYTES = 33


class RecordingHooks:
    """The hooks of a scheduler. Records their calls; a hook named in ``failing`` raises."""

    def __init__(self, network: SchedulerNetwork, node: str) -> None:
        self.network = network
        self.node = node
        self.calls: list[tuple[Any, ...]] = []
        self.failing: set[str] = set()

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if not name.startswith("on_"):
            raise AttributeError(name)

        def hook(*arguments: Any) -> Any:
            self.calls.append((name, *arguments))
            if name in self.failing:
                raise ValueError(f"{name} fails")
            return reason_of(arguments[1]) if name == "on_crash" else None

        return hook

    def named(self, name: str) -> list[tuple[Any, ...]]:
        """The arguments of each call of the hook ``name``."""
        return [call[1:] for call in self.calls if call[0] == name]

    def connect(self, node: str) -> core.PeerConnection | None:
        if "connect" in self.failing:
            raise ValueError("connect fails")
        return self.network[self.node].open_connection(node) if node in self.network.may_dial else None

    def why_unreachable(self, node: str) -> str:
        return "it may not be dialled"


class Wire:
    """One direction of a session. ``room``: the number of frames it accepts before it is full; None: any number."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.room: int | None = None
        self.problem: Exception | None = None

    def push(self, frame: bytes) -> bool:
        if self.problem is not None:
            raise self.problem
        if self.room is not None and len(self.frames) >= self.room:
            return False
        self.frames.append(frame)
        return True


class SchedulerNetwork:
    """Schedulers on one event loop with a virtual clock."""

    def __init__(self, *names: str) -> None:
        self.loop = VirtualLoop()
        self.loop._clock_resolution = 1e-6  # type: ignore[attr-defined]  # beyond 97 days a double cannot add 1e-9
        self.problems: list[dict[str, Any]] = []
        self.loop.set_exception_handler(lambda loop, context: self.problems.append(context))
        self.hooks: dict[str, RecordingHooks] = {}
        self.nodes: dict[str, core.Scheduler] = {}
        self.wires: dict[tuple[str, str], Wire] = {}
        self.may_dial = set(names)
        self._numbers = count(1)
        for name in names:
            self.start(name)

    def __getitem__(self, name: str) -> core.Scheduler:
        return self.nodes[name]

    def start(self, name: str) -> core.Scheduler:
        """Start a node, or start it again with a new incarnation."""
        self.hooks[name] = RecordingHooks(self, name)
        self.nodes[name] = core.Scheduler(self.loop, name, 100 + next(self._numbers), self.hooks[name], virtual=True)
        return self.nodes[name]

    def close(self) -> None:
        for node in self.nodes.values():
            node.close()
        self.turn()
        self.loop.close()

    def turn(self) -> None:
        """Run the loop until only timers and frames are left."""
        for _ in range(20):
            self.loop.call_soon(self.loop.stop)
            self.loop.run_forever()

    def connection(self, one: str, other: str) -> core.PeerConnection:
        connection = self[one].connection_to(other)
        assert connection is not None
        return connection

    def connect(self, one: str, other: str) -> None:
        """Begin a session: pending connections come up, missing ones are opened."""
        epoch = next(self._numbers) << 32
        for here, there in ((one, other), (other, one)):
            node = self[here]
            connection = node.connection_to(there) or node.open_connection(there)
            wire = self.wires[here, there] = Wire()
            source = f"{there}>{here}".encode()
            node.connection_up(connection, CallableFrameSender(wire.push), epoch, source, self[there].incarnation)

    def cut(self, one: str, other: str) -> None:
        """End the session; the frames on its wires are lost."""
        for here, there in ((one, other), (other, one)):
            self.wires.pop((here, there), None)
            if (connection := self[here].connection_to(there)) is not None:
                self[here].connection_down(connection, "cut")

    def block(self, sender: str, receiver: str) -> None:
        """Let the wire accept no frame."""
        self.wires[sender, receiver].room = 0

    def unblock(self, sender: str, receiver: str) -> None:
        self.wires[sender, receiver].room = None
        self.connection(sender, receiver).writable()

    def deliver(self, sender: str, receiver: str, frames: list[bytes]) -> None:
        """Deliver frames as one batch."""
        self[receiver].begin_batch()
        for frame in frames:
            self[receiver].feed_bytes(f"{sender}>{receiver}".encode(), frame)
        self[receiver].end_batch()

    def transfer(self) -> bool:
        """Deliver the frames on all wires, and unblock connections; return whether there were any frames."""
        moved = False
        for (sender, receiver), wire in list(self.wires.items()):
            frames, wire.frames = wire.frames, []
            if frames:
                self.deliver(sender, receiver, frames)
                moved = True
            if wire.room is not None and (connection := self[sender].connection_to(receiver)) is not None:
                connection.writable()
        return moved

    def run(self) -> None:
        """Run the loop and deliver frames until only timers are left."""
        self.turn()
        while self.transfer():
            self.turn()
        for node in self.nodes.values():
            node.acknowledge()
        while self.transfer():
            self.turn()

    def sleep(self, seconds: float) -> None:
        self.loop.call_later(seconds, self.loop.stop)
        self.loop.run_forever()
        self.run()


class Recorder:
    """A process that records the messages it receives, and calls functions on request."""

    def __init__(self, node: core.Scheduler, *, trap: bool = True, name: str | None = None, **spawn: Any) -> None:
        self.node = node
        self.messages: list[Any] = []
        self.results: list[Any] = []
        self.pid: Pid = node.spawn(self._run(trap), name=name, **spawn)
        node.drain()

    async def _run(self, trap: bool) -> None:
        core.trap_exits(trap)
        while True:
            message = await core.receive()
            if isinstance(message, RunFunction):
                self._call(message.function)
            else:
                self.messages.append(message)

    def _call(self, function: Callable[[], Any]) -> None:
        try:
            self.results.append(function())
        except Exception as error:
            self.results.append(error)

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Let the process call ``function`` at once; return the result or the exception."""
        self.node.deliver(self.pid, RunFunction(lambda: function(*arguments)))
        self.node.drain()
        return self.results[-1]

    @property
    def is_alive(self) -> bool:
        return self.node.is_alive(self.pid)


class RunFunction(core.LocalMessage):
    """A function that a ``Recorder`` calls."""

    def __init__(self, function: Callable[[], Any]) -> None:
        self.function = function


class Echo:
    """The handlers of a server that replies with the request, except for those of ``handle_call`` below."""

    def __init__(self) -> None:
        self.held: list[core.Call] = []
        self.cast: list[Any] = []
        self.info: list[Any] = []

    def handle_call(self, request: Any, caller: core.Call) -> Any:
        if request == "hold":
            self.held.append(caller)
            return core.NoReply()
        if request == "object":
            return object()
        if isinstance(request, tuple) and request[0] == "run":
            return request[1]()
        return request

    def handle_cast(self, request: Any) -> None:
        self.cast.append(request)

    def handle_info(self, message: Any) -> None:
        self.info.append(message)

    async def on_action(self, call: Any, action: Any) -> None:
        """Only NoReply is returned, which the core handles itself."""

    async def on_parent_exit(self, reason: Any) -> None:
        core.exit_self(reason)

    async def on_exception(self, message: Any, error: BaseException) -> None:
        raise error


def start_echo(
    node: core.Scheduler,
    echo: Echo | None = None,
    *,
    name: str | None = None,
    bound: int | None = None,
    policy: str = "drop_new",
) -> Pid:
    async def nothing() -> None:
        """Started."""

    behaviour = core.Behaviour(
        "Echo",
        {},
        {},
        handle_call=Echo.handle_call,
        handle_cast=Echo.handle_cast,
        handle_info=Echo.handle_info,
        on_action=Echo.on_action,
        on_parent_exit=Echo.on_parent_exit,
        on_exception=Echo.on_exception,
        bound=bound,
        policy=policy,
    )
    pid: Pid = node.start_server(behaviour, echo or Echo(), nothing())
    node.drain()
    if name is not None:
        node.register(name, pid)
    return pid


def outcome(call: Any) -> Any:
    """What a finished call would give: its value, or the exception."""
    with contextlib.suppress(asyncio.CancelledError):
        return call.exception() or call.result()
    return asyncio.CancelledError
