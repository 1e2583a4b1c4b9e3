"""The relay of an endpoint: it copies bytes between each peer and a private ipc socket of libzmq.

Peers do not connect to libzmq 4.3.5 directly, for three reasons:
  - Only a receive limit slows a flooding peer. But if a connection hangs up at that limit, libzmq loses its last
    messages, or aborts the process. The relay only half-closes a connection, which libzmq reads to its end.
  - libzmq limits what waits for a slow peer in messages, whatever their size, and drops silently. The relay takes all
    output at once, limits it in bytes, and reports the peer that it disconnects.
  - libzmq limits neither the frames of a message nor the number of handshakes.
"""

import asyncio
import math
import os
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from zmqcluster.tools.gateway.counts import Counts, MessageRefused
from zmqcluster.tools.gateway.sockets import AsyncSocket

CHUNK_BYTES = 256 * 1024
UNSENT_BYTES_MAX = 64 * 1024 * 1024  # for all peers of an endpoint
QUIET_S = 0.1  # at a stop, a peer that is silent for so long has nothing more in transit
INPUT_S_MAX = 5.0  # at a stop, for peers that continue to send
OUTPUT_S_MAX = 5.0  # for a peer to read the end of its connection
HELD_UNITS_MAX = 4_096  # of a connection, in addition to its largest frame; ``Meter`` counts the units
HANDSHAKE_UNITS_MAX = 16
STALL_CHECK_S = 0.1
STALL_CHECKS_MAX = 20

UNIT_BYTES = 1024
GREETING_BYTES = 64
VERSION_INDEX = 10
LONG = 2  # flags of a frame
COMMAND = 4
LONG_HEADER_BYTES = 9
READY = b"\x05READY"
PING = b"\x04PING"
CURVE_OVERHEAD_BYTES = 33
PING_BYTES = 7
CURVE_PONG = b"\x00\x26\x07MESSAGE"  # the beginning of an encrypted frame of that size


@dataclass(frozen=True, slots=True)
class RelayLimits:
    connections_max: int
    frame_bytes_max: int
    needs_curve: bool
    peers: str  # the types of socket that may connect


class Relay:
    """``messages`` is the socket that is bound to ``path``. Read it only through the relay."""

    def __init__(self, messages: AsyncSocket, path: str, limits: RelayLimits, counts: Counts) -> None:
        self.counts = counts
        self.limits = limits
        self.messages = messages
        self.is_closing = False
        self._on_ended: list[Callable[[RelayedConnection], None]] = []
        self._path = path
        self._connections: dict[RelayedConnection, asyncio.Task[None]] = {}
        self._by_inner_path: dict[str, RelayedConnection] = {}
        self._accepted_count = 0
        self._unchecked_bytes = 0

    def call_when_connection_ends(self, callback: Callable[[RelayedConnection], None]) -> None:
        self._on_ended.append(callback)

    async def admit(self, outer: socket.socket, address: object, tasks: asyncio.TaskGroup) -> None:
        """Take over the connection to the peer at ``address``, or close it. Raises OSError."""
        with ExitStack() as stack:
            stack.enter_context(outer)
            connections_max = self.limits.connections_max
            if len(self._connections) >= connections_max:
                await self._end_one_handshake()
            if len(self._connections) >= connections_max:
                self.counts.add("overloaded", f"the endpoint has its maximum of {connections_max} connections")
                return
            name = "a peer"
            if isinstance(address, tuple):
                host, port = address[:2]
                name = f"{host}:{port}"
                outer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                outer.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            inner = stack.enter_context(socket.socket(socket.AF_UNIX))
            inner.setblocking(False)
            self._accepted_count += 1
            inner_path = f"{self._path}-{self._accepted_count}"
            inner.bind(inner_path)  # this name tells whose message libzmq has received
            os.unlink(inner_path)
            inner.connect(self._path)
            stack.pop_all()
        connection = RelayedConnection(self, name, outer, inner)
        task = tasks.create_task(connection.run())
        self._connections[connection] = task
        self._by_inner_path[inner_path] = connection
        task.add_done_callback(lambda _: self._forget(inner_path))

    async def _end_one_handshake(self) -> None:
        """Make room at the cost of the host with the most handshakes, which loses its oldest."""
        strangers = [each for each in self._connections if not each.meter.is_admitted]
        if not strangers:
            return
        by_host = Counter(each.host for each in strangers)
        oldest = max(strangers, key=lambda each: by_host[each.host])
        oldest.refuse(MessageRefused("overloaded", "the endpoint is full, and its handshake was unfinished"))
        await asyncio.wait([self._connections[oldest]])

    def _forget(self, inner_path: str) -> None:
        connection = self._by_inner_path.pop(inner_path)
        del self._connections[connection]
        for callback in self._on_ended:
            callback(connection)

    async def receive(self) -> list[list[bytes]]:
        """Wait for messages, and return some."""
        batch = await self.receive_by_connection()
        return [frames for _, messages in batch for frames in messages]

    async def receive_by_connection(self) -> list[tuple[RelayedConnection | None, list[list[bytes]]]]:
        """A connection that has ended is None."""
        batch = []
        by_descriptor = await self.messages.receive_by_descriptor()
        for descriptor, messages in by_descriptor.items():
            connection = self._by_inner_path.get(_peer_path_of(descriptor))
            if connection is not None:
                connection.on_received(messages)
            batch.append((connection, messages))
        return batch

    def on_output(self, size_bytes: int) -> None:
        """Disconnect the slowest peers if too much waits."""
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes < CHUNK_BYTES:
            return
        self._unchecked_bytes = 0
        while sum(len(each.unsent) for each in self._connections) > UNSENT_BYTES_MAX:
            max(self._connections, key=lambda each: len(each.unsent)).disconnect()

    async def finish_input(self) -> None:
        """Give libzmq what the peers have sent, and end their connections."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + INPUT_S_MAX
        sending = set(self._connections)
        while sending:
            began_s = loop.time()
            await asyncio.sleep(QUIET_S)
            for connection in list(sending):
                if not connection.is_quiet_since(began_s):
                    if began_s < until_s:
                        continue
                    self.counts.add("stopping", f"{connection.name} was still sending when the gateway stopped")
                connection.end_input()
                sending.remove(connection)
        await self.wait_closed()

    async def wait_closed(self) -> None:
        self.is_closing = True
        await self.wait_for_connections()

    async def wait_for_connections(self) -> None:
        """Wait until the present connections have ended."""
        if self._connections:
            await asyncio.wait(self._connections.values())


class RelayedConnection:
    """``outer`` leads to the peer, and ``inner`` to libzmq. It ends only after libzmq has closed ``inner``."""

    def __init__(self, relay: Relay, name: str, outer: socket.socket, inner: socket.socket) -> None:
        self.name = name
        self.host = name.rpartition(":")[0]
        self.meter = Meter(relay.limits.needs_curve)
        self.is_refused = False
        self.unsent = bytearray()
        self._progress = asyncio.Event()
        self._relay = relay
        self._outer = outer
        self._inner = inner
        self._loop = asyncio.get_running_loop()
        self._waits_since_s = math.inf
        self._has_input_ended = False
        self._has_output_ended = False

    async def run(self) -> None:
        with self._outer, self._inner:
            reading = asyncio.create_task(self._copy_input())
            try:
                await self._copy_output()
                if not self._has_input_ended and not self._relay.is_closing:
                    self._count_unexplained_end()
                # The peer closes first, because its libzmq could also lose the last messages at a hangup.
                await asyncio.wait([reading], timeout=OUTPUT_S_MAX)
                if self.unsent:
                    self.disconnect()
            finally:
                self._loop.remove_writer(self._outer.fileno())
                reading.cancel()
                await asyncio.wait([reading])

    def _count_unexplained_end(self) -> None:
        """libzmq gives no reason. It reports a wrong type of socket only if the peer has hung up first."""
        causes = "a failed handshake, a frame far above --max-bytes, or bytes that are not ZeroMQ's"
        advice = f"A peer must be a {self._relay.limits.peers}"
        self._relay.counts.add("disconnected", f"{self.name}, for {causes}. {advice}")

    def is_quiet_since(self, time_s: float) -> bool:
        if self._waits_since_s > time_s:
            return self._has_input_ended
        try:
            return not self._outer.recv(1, socket.MSG_PEEK)
        except OSError:  # nothing waits, or the peer has gone
            return True

    def end_input(self) -> None:
        self._has_input_ended = True
        _shut_down(self._inner, socket.SHUT_WR)

    def disconnect(self) -> None:
        self._relay.counts.add("slow", f"{self.name} was disconnected, and has lost {len(self.unsent):,} unread bytes")
        self._hang_up()

    def refuse(self, refusal: MessageRefused) -> None:
        if not self.is_refused:
            self.is_refused = True
            self._relay.counts.add(refusal.reason, f"{self.name} was disconnected: {refusal.detail}")
            self._hang_up()

    def on_received(self, messages: list[list[bytes]]) -> None:
        self.meter.on_received(messages, self._relay.messages.added_frames_count)
        self._progress.set()

    def _hang_up(self) -> None:
        self.unsent.clear()
        self.end_input()
        _shut_down(self._outer, socket.SHUT_RDWR)

    async def _copy_input(self) -> None:
        while True:
            self._waits_since_s = self._loop.time()
            chunk = await self._read(self._outer)
            self._waits_since_s = math.inf
            if not chunk:
                break
            if self._has_input_ended or self._has_output_ended:
                continue
            try:
                self.meter.on_input(chunk)
                with suppress(OSError):  # the connection is ending, which is counted elsewhere
                    await self._loop.sock_sendall(self._inner, chunk)
                await self._wait_for_room()
            except MessageRefused as refusal:
                self.refuse(refusal)
        self.end_input()

    async def _wait_for_room(self) -> None:
        """If libzmq holds too much input but offers no message, that input is one unfinished message."""
        stalls_count = 0
        while self._is_full() and not self._has_output_ended:
            self._progress.clear()
            try:
                async with asyncio.timeout(STALL_CHECK_S):
                    await self._progress.wait()
                stalls_count = 0
            except TimeoutError:
                if not self._relay.messages.is_readable():
                    stalls_count += 1
            if stalls_count >= STALL_CHECKS_MAX:
                raise MessageRefused("oversized", "its message has too many frames or bytes")

    def _is_full(self) -> bool:
        if not self.meter.is_admitted:
            return self.meter.held_units > HANDSHAKE_UNITS_MAX
        return self.meter.held_units > HELD_UNITS_MAX + self._relay.limits.frame_bytes_max // UNIT_BYTES

    async def _copy_output(self) -> None:
        while not self._has_output_ended:
            chunk = await self._read(self._inner)
            self._has_output_ended = not chunk
            self.meter.on_output(chunk)
            self.unsent += chunk
            self._write()
            self._relay.on_output(len(chunk))
        self._progress.set()

    async def _read(self, source: socket.socket) -> bytes:
        """Return the next bytes, or none at the end of the connection."""
        await asyncio.sleep(0)  # sock_recv lets no other task run while there are bytes
        try:
            return await self._loop.sock_recv(source, CHUNK_BYTES)
        except OSError:
            return b""

    def _write(self) -> None:
        try:
            del self.unsent[: self._outer.send(self.unsent)]
        except BlockingIOError:
            pass
        except OSError:  # the peer has gone, but what it has sent is still read
            self.unsent.clear()
        if self.unsent:
            self._loop.add_writer(self._outer.fileno(), self._write)
            return
        self._loop.remove_writer(self._outer.fileno())
        if self._has_output_ended:
            _shut_down(self._outer, socket.SHUT_WR)


def _peer_path_of(descriptor: int) -> str:
    """Return the name of the other end of libzmq's connection, or "" if libzmq has closed it."""
    try:
        borrowed = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM, 0, descriptor)
        try:
            return str(borrowed.getpeername())
        finally:
            borrowed.detach()
    except (OSError, ValueError):
        return ""


def _shut_down(connection: socket.socket, how: int) -> None:
    with suppress(OSError):  # it has ended already
        connection.shutdown(how)


# --- the input of one connection that libzmq holds: the frames that went in, minus those that came out
#
# libzmq keeps any number of frames of an unfinished message. CURVE hides where a message ends, but not its frames.
# A frame counts as one *unit*, and as one more for each full KiB. Source of the framing: RFC 37 and RFC 26.


class Meter:
    def __init__(self, has_curve: bool) -> None:
        self.held_units = 0
        self.is_admitted = False
        self._overhead_bytes = 0
        if has_curve:
            self._overhead_bytes = CURVE_OVERHEAD_BYTES
        self._greeting = b""
        self._skip_bytes = GREETING_BYTES  # until the next frame
        self._incomplete = b""  # the beginning of a frame that is not counted yet
        self._pings_count = 0  # the number of encrypted frames with the size of a heartbeat

    def on_input(self, chunk: bytes) -> None:
        """Raises MessageRefused for protocols before ZMTP 3, which have other frames."""
        if len(self._greeting) <= VERSION_INDEX:
            self._greeting += chunk[:GREETING_BYTES]
            _check_greeting(self._greeting)
        content = self._incomplete + chunk
        length = len(content)
        start = self._skip_bytes
        while start + 2 <= length:
            flags = content[start]
            if flags & LONG:
                body = start + LONG_HEADER_BYTES
                if body > length:
                    break
                size_bytes = int.from_bytes(content[start + 1 : body])
                self.held_units += max(0, size_bytes - self._overhead_bytes) // UNIT_BYTES
            else:
                body = start + 2
                size_bytes = content[start + 1]
                if body + size_bytes > length:
                    break
            start = body + size_bytes
            if flags & COMMAND and content.startswith(PING, body, start):
                continue  # libzmq does not keep a heartbeat
            if size_bytes == CURVE_OVERHEAD_BYTES + PING_BYTES and self._overhead_bytes:
                self._pings_count += 1
            self.held_units += 1
        self._incomplete = content[start:]
        self._skip_bytes = max(0, start - length)

    def on_output(self, chunk: bytes) -> None:
        """Notice the end of the handshake, and the answers that identify encrypted heartbeats."""
        if not self.is_admitted:
            self.is_admitted = READY in chunk
        if self._pings_count:
            answered_count = min(self._pings_count, chunk.count(CURVE_PONG))
            self._pings_count -= answered_count
            self.held_units = max(0, self.held_units - answered_count)

    def on_received(self, messages: list[list[bytes]], added_frames_count: int) -> None:
        """``added_frames_count`` frames of each message are libzmq's own."""
        sizes = [len(frame) // UNIT_BYTES for frames in messages for frame in frames]
        units = len(sizes) + sum(sizes) - added_frames_count * len(messages)
        self.held_units = max(0, self.held_units - units)


def _check_greeting(greeting: bytes) -> None:
    is_valid = greeting.startswith(b"\xff")
    if is_valid and len(greeting) > VERSION_INDEX:
        is_valid = greeting[VERSION_INDEX - 1] & 1 == 1 and greeting[VERSION_INDEX] >= 3
    if not is_valid:
        raise MessageRefused("handshake", "it does not use the protocol of ZeroMQ 4")
