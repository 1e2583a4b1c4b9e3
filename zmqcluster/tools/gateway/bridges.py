"""A *bridge* carries the messages of one endpoint between its ZeroMQ socket and the Bus.

    Inbound          ``--in``, ``--in-pub``  publishes the messages of peers
    Outbound         ``--out``               sends the messages of the Bus to SUB sockets
    GatewayRequests  ``--requests``          calls services for REQ and DEALER sockets
"""

import asyncio
import secrets
from collections import Counter, OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, field

from zmqcluster.bus.asynchronous import AsyncBus, attachment_of
from zmqcluster.bus.values import Decoder
from zmqcluster.core import Delivery, Gap, current_scheduler
from zmqcluster.errors import ClusterError, DecodeError, EncodeError, FrameTooLarge, RemoteError
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex, matches
from zmqcluster.support.secret_text import masked_text
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.gateway.counts import MessageRefused
from zmqcluster.tools.gateway.frames import Format, Framing
from zmqcluster.tools.gateway.merged import MergedSubscription
from zmqcluster.tools.gateway.relay import Relay, RelayedConnection
from zmqcluster.tools.gateway.sockets import AsyncSocket, Curve

SUBSCRIBE = b"\x01"
UNSUBSCRIBE = b"\x00"
PREFIXES_MAX = 1_000  # with more, the gateway subscribes to the endpoint's whole pattern
DEFAULT_SNDHWM = 1_000  # a SUB silently drops the subscriptions that exceed its own limit
PEER_PREFIXES_MAX = 10_000
PEER_PREFIX_BYTES_MAX = 256 * 1024  # libzmq needs a node of its trie for each byte

TOPICS_MAX = 65_536  # beyond that, the sequence of the least recently used topic starts again at 1

PROBE_PREFIX = b"zmqcluster-loop-probe-"

SLOT_BYTES = 16 * 1024
FRAME_OVERHEAD_BYTES = 64
SLOTS_MAX = 4_096
PEER_SLOTS_MAX = 256
ARGUMENTS_MAX = 255
ERROR_LENGTH_MAX = 2_000


# --- loop detection: a forwarder, such as ``zmq.proxy``, may return the output of --out to --in-pub
#
#     --out ──messages──> XSUB ── XPUB ──messages──> --in-pub
#           <───probe────              <───probe────
#
# A forwarder passes subscriptions upstream. So each ``--in-pub`` also subscribes to a *probe*, a random prefix. While
# an ``--out`` has a subscriber of that probe, it sends no message of this gateway that the ``--in-pub`` would publish
# again. Those of other programs pass, because the probe does not prove that they return. Source: split horizon in
# routing.


class LoopProbes:
    """The probes of one gateway."""

    def __init__(self) -> None:
        self.patterns: dict[bytes, str] = {}  # by probe, the pattern of its endpoint

    def add(self, pattern: str) -> bytes:
        """Return a new probe. A peer that only subscribes cannot guess it, so it cannot keep topics from others."""
        probe = PROBE_PREFIX + secrets.token_hex(16).encode()
        self.patterns[probe] = pattern
        return probe


# --- what all bridges share


@dataclass(frozen=True, slots=True)
class GatewaySettings:
    """What applies to all endpoints."""

    format: Format
    framing: Framing
    curve: Curve | None
    has_sequence: bool
    timeout_s: float
    replay_s: float
    probes: LoopProbes = field(default_factory=LoopProbes)


class Bridge:
    """Base class. Only names that match ``pattern`` pass."""

    def __init__(
        self, bus: AsyncBus, socket: AsyncSocket, relay: Relay, pattern: str, settings: GatewaySettings
    ) -> None:
        self._bus = bus
        self._socket = socket
        self._relay = relay
        self._counts = relay.counts
        self._pattern = pattern
        self._settings = settings
        self._format = settings.format
        self._framing = settings.framing

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        raise NotImplementedError

    async def finish_input(self) -> None:
        """The first step of a stop: give the Bus what was accepted from peers."""

    async def finish_output(self) -> None:
        """The second step: give the socket what is due to peers."""


# --- from peers to the Bus


class Inbound(Bridge):
    """Publishes the messages of peers. While the Bus is full, the peers have to wait."""

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        self._publishing = asyncio.Lock()
        self._reading = tasks.create_task(self._read())

    async def finish_input(self) -> None:
        await self._relay.finish_input()
        async with self._publishing:
            self._reading.cancel()
        while self._socket.is_readable():
            await self._publish(await self._relay.receive())

    async def _read(self) -> None:
        while True:
            messages = await self._relay.receive()
            async with self._publishing:
                await self._publish(messages)

    async def _publish(self, messages: list[list[bytes]]) -> None:
        passed_count = 0
        try:
            for frames in messages:
                try:
                    topic, payload = self._framing.split(frames, self._pattern)
                    await self._bus.publish(topic, self._format.decode(payload))
                except MessageRefused as refusal:
                    self._counts.add(refusal.reason, refusal.detail)
                except (EncodeError, FrameTooLarge) as error:
                    self._counts.add("malformed", str(error))
                else:
                    passed_count += 1
        finally:
            self._counts.add_passed(passed_count)


# --- from the Bus to peers


class Sequences:
    """Sequence numbers. Each topic has its own, because a SUB may receive only some topics.

    After a possible loss, a topic's number is not the successor of its last one.
    """

    def __init__(self) -> None:
        self._last: OrderedDict[str, int] = OrderedDict()
        self._offset = 0  # is added to all numbers

    def next(self, topic: str) -> int:
        number = self._last.pop(topic, -self._offset) + 1
        self._last[topic] = number
        if len(self._last) > TOPICS_MAX:
            self._last.popitem(last=False)
        return number + self._offset

    def skip_all(self) -> None:
        self._offset += 1

    def skip_outside(self, patterns: Iterable[str]) -> None:
        index = PatternIndex()
        for pattern in patterns:
            index.add(pattern)
        for topic in list(self._last):
            if not index.matching(topic):
                self._last[topic] += 1


@dataclass(slots=True)
class GatewaySubscriber:
    patterns: dict[bytes, str | None] = field(default_factory=dict)  # by prefix; libzmq also keeps a refused one
    size_bytes: int = 0


class Outbound(Bridge):
    """Sends the messages of the Bus to SUB sockets, and subscribes only to what these ask for."""

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        self._subscribers: dict[RelayedConnection, GatewaySubscriber] = {}
        self._patterns: Counter[str] = Counter()
        self._returning: Counter[str] = Counter()  # the patterns of the subscribed probes: see ``LoopProbes``
        self._changed = asyncio.Event()
        self._relay.call_when_connection_ends(self._on_closed)
        self._sequences = Sequences()
        attachment = await attachment_of(self._bus)
        self._subscription = MergedSubscription(attachment, self._bus.scope, self._settings.replay_s)
        self._decoder = Decoder()
        self._own_name = current_scheduler().node
        self._reading = tasks.create_task(self._read())
        self._following = tasks.create_task(self._follow_subscribers())
        self._sending = tasks.create_task(self._send())

    async def finish_output(self) -> None:
        self._reading.cancel()
        self._following.cancel()
        await self._subscription.change_to(set())
        self._subscription.close()
        await self._sending

    async def _read(self) -> None:
        while True:
            for connection, messages in await self._relay.receive_by_connection():
                for frames in messages:
                    if connection is not None and not connection.is_refused:
                        self._on_subscription(connection, frames)

    async def _follow_subscribers(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            patterns = {self._pattern}
            if len(self._patterns) <= PREFIXES_MAX:
                patterns = set(self._patterns)
            is_narrower = bool(self._subscription.sources.keys() - patterns)
            await self._subscription.change_to(patterns)
            if is_narrower:
                self._sequences.skip_outside(patterns)

    def _on_subscription(self, connection: RelayedConnection, frames: list[bytes]) -> None:
        action = frames[0][:1]
        prefix = frames[0][1:]
        subscriber = self._subscribers.setdefault(connection, GatewaySubscriber())
        if len(frames) != 1 or action not in (SUBSCRIBE, UNSUBSCRIBE):
            connection.refuse(MessageRefused("malformed", "this endpoint takes only subscriptions"))
        elif action == SUBSCRIBE and prefix not in subscriber.patterns:
            subscriber.patterns[prefix] = self._add_pattern(prefix)
            subscriber.size_bytes += len(prefix)
            if len(subscriber.patterns) == DEFAULT_SNDHWM:
                self._warn_of_dropped_prefixes(connection)
        elif action == UNSUBSCRIBE and prefix in subscriber.patterns:
            self._remove_pattern(prefix, subscriber.patterns.pop(prefix))
            subscriber.size_bytes -= len(prefix)
        if len(subscriber.patterns) > PEER_PREFIXES_MAX or subscriber.size_bytes > PEER_PREFIX_BYTES_MAX:
            rule = f"a SUB has at most {PEER_PREFIXES_MAX:,} prefixes, with {PEER_PREFIX_BYTES_MAX:,} bytes in all"
            connection.refuse(MessageRefused("overloaded", rule))

    def _warn_of_dropped_prefixes(self, connection: RelayedConnection) -> None:
        """The gateway cannot know whether the SUB has dropped any, or which."""
        risk = "ZeroMQ drops further ones in the peer, unless its SUB sets sndhwm to 0 before it connects or binds"
        self._counts.note("warning", f"{connection.name} has subscribed to {DEFAULT_SNDHWM:,} prefixes. {risk}")

    def _on_closed(self, connection: RelayedConnection) -> None:
        for prefix, pattern in self._subscribers.pop(connection, GatewaySubscriber()).patterns.items():
            self._remove_pattern(prefix, pattern)

    def _add_pattern(self, prefix: bytes) -> str | None:
        if prefix.startswith(PROBE_PREFIX):
            returning = self._settings.probes.patterns.get(prefix)  # None for the probe of another gateway
            if returning is not None:
                self._returning[returning] += 1
            return returning
        try:
            pattern = self._framing.pattern_for(prefix, self._pattern)
        except MessageRefused as refusal:
            self._counts.add(refusal.reason, refusal.detail)
            return None
        self._patterns[pattern] += 1
        self._changed.set()
        return pattern

    def _remove_pattern(self, prefix: bytes, pattern: str | None) -> None:
        if pattern is None:
            return
        patterns = self._returning if prefix.startswith(PROBE_PREFIX) else self._patterns
        patterns[pattern] -= 1
        if not patterns[pattern]:
            del patterns[pattern]
            self._changed.set()

    async def _send(self) -> None:
        while True:
            batch = await self._subscription.receive()
            if not batch:
                return
            messages = self._encode(batch)
            await self._socket.send(*messages)  # together, so that libzmq's thread is woken less often
            self._counts.add_passed(len(messages))

    def _encode(self, batch: list[Delivery | Gap]) -> list[list[bytes]]:
        messages = []
        for item in batch:
            if isinstance(item, Gap):
                self._counts.add("lagged", "the gateway's subscription on the bus has a gap", max(1, item.count))
                self._sequences.skip_all()
                continue
            topic = item.topic
            sequence = []
            if self._settings.has_sequence:  # a refused message uses up its number
                sequence.append(b"%d" % self._sequences.next(topic))
            try:
                if self._returning and item.publisher == self._own_name:
                    self._refuse_loop(topic)
                payload = self._format.encode(self._decoder.decode(item.encoded_value))
                frames = self._framing.join(topic.encode(), payload)
            except MessageRefused as refusal:
                self._counts.add(refusal.reason, f"a message to {topic!r}: {refusal.detail}")
            except DecodeError as error:
                self._counts.add("unencodable", f"a message to {topic!r}: {error}")
            else:
                messages.append(frames + sequence)
        return messages

    def _refuse_loop(self, topic: str) -> None:
        for pattern in self._returning:
            if matches(pattern, topic):
                problem = f"it is not sent, because it would return through a forwarder to --in-pub {pattern!r}"
                raise MessageRefused("loop", f"{problem}. Give each direction its own topics")


# --- requests


class GatewayRequests(Bridge):
    """Calls services for peers. Each request gets one reply, even a refused one.

    A running request takes a *slot*, and a large one several. One peer can take only a part of the slots.
    """

    async def start(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self._running: set[asyncio.Task[None]] = set()
        self._slots: Counter[bytes] = Counter()  # by routing id
        self._slots_count = 0
        self._is_stopping = False
        self._reading = tasks.create_task(self._read())

    async def finish_input(self) -> None:
        self._is_stopping = True
        if self._running:
            await asyncio.wait(self._running)

    async def finish_output(self) -> None:
        self._reading.cancel()

    async def _read(self) -> None:
        while True:
            for frames in await self._relay.receive():
                envelope, request = self._framing.split_envelope(frames)
                try:
                    name, payload = self._framing.split(request, self._pattern)
                    slots_count = self._take_slots(frames)
                except MessageRefused as refusal:
                    await self._reply(envelope, self._refuse(refusal))
                    continue
                task = self._tasks.create_task(self._answer(envelope, name, payload, slots_count))
                self._running.add(task)
                task.add_done_callback(self._running.discard)

    def _take_slots(self, frames: list[bytes]) -> int:
        peer = frames[0]
        if self._is_stopping:
            raise MessageRefused("stopping", "the gateway is stopping; the request did not run")
        if self._slots[peer] >= PEER_SLOTS_MAX or self._slots_count >= SLOTS_MAX:
            raise MessageRefused("overloaded", "too many requests wait for their replies; this one did not run")
        count = 1 + (sum(map(len, frames)) + FRAME_OVERHEAD_BYTES * len(frames)) // SLOT_BYTES
        self._slots[peer] += count
        self._slots_count += count
        return count

    async def _answer(self, envelope: list[bytes], name: str, payload: bytes, slots_count: int) -> None:
        await self._reply(envelope, await self._outcome(name, payload))
        peer = envelope[0]
        self._slots_count -= slots_count
        self._slots[peer] -= slots_count
        if not self._slots[peer]:
            del self._slots[peer]

    async def _outcome(self, name: str, payload: bytes) -> list[bytes]:
        try:
            arguments = self._framing.arguments(payload, self._format)
            if len(arguments) > ARGUMENTS_MAX:
                raise MessageRefused("oversized", f"a request has at most {ARGUMENTS_MAX} arguments")
            result = await self._bus.request(name, *arguments, timeout_s=self._settings.timeout_s)
        except MessageRefused as refusal:
            return self._refuse(refusal)
        except EncodeError as error:
            return self._refuse(MessageRefused("malformed", str(error)))
        except RemoteError as error:
            return self._fail(name, "RemoteError", f"{error.kind}: {error.text}")
        except ClusterError as error:
            return self._fail(name, type(error).__name__, str(error))
        try:
            encoded = self._format.encode(result)
        except MessageRefused as refusal:
            return self._refuse(MessageRefused("unencodable", f"the result of {name!r}: {refusal.detail}"))
        self._counts.add_passed(1)
        return self._framing.join(b"ok", encoded)

    def _refuse(self, refusal: MessageRefused) -> list[bytes]:
        self._counts.add(refusal.reason, refusal.detail)
        return self._error(refusal.reason, refusal.detail)

    def _fail(self, name: str, kind: str, message: str) -> list[bytes]:
        self._counts.add("failed", f"a request to {name!r} raised {kind}")
        return self._error(kind, masked_text(message[:ERROR_LENGTH_MAX]))

    def _error(self, kind: str, message: str) -> list[bytes]:
        return self._framing.join(b"error", self._format.encode_error(kind, encodable(message[:ERROR_LENGTH_MAX])))

    async def _reply(self, envelope: list[bytes], reply: list[bytes]) -> None:
        try:
            await self._socket.send(envelope + reply)
        except ConnectionError:
            self._counts.add("abandoned", "a peer has disconnected before its reply")
