"""``--out``: sends the messages of the Bus to SUB sockets, and subscribes only to what these ask for."""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, field

from zmqcluster.bus.asynchronous import attachment_of
from zmqcluster.bus.values import Decoder
from zmqcluster.core import Delivery, Gap, current_scheduler
from zmqcluster.errors import DecodeError
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex, matches
from zmqcluster.tools.gateway.bridge import Bridge
from zmqcluster.tools.gateway.counts import MessageRefused
from zmqcluster.tools.gateway.loops import PROBE_PREFIX
from zmqcluster.tools.gateway.merged import MergedSubscription
from zmqcluster.tools.gateway.relay import RelayedConnection

SUBSCRIBE = b"\x01"
UNSUBSCRIBE = b"\x00"
PREFIXES_MAX = 1_000  # with more, the gateway subscribes to the endpoint's whole pattern
DEFAULT_SNDHWM = 1_000  # a SUB silently drops the subscriptions that exceed its own limit
PEER_PREFIXES_MAX = 10_000
PEER_PREFIX_BYTES_MAX = 256 * 1024  # libzmq needs a node of its trie for each byte

TOPICS_MAX = 65_536  # beyond that, the least recently used topic starts again at 1


class Sequences:
    """Sequence numbers. Each topic has its own, because a SUB may receive only some topics.

    After a possible loss, a topic's number is not the successor of its last one.
    """

    def __init__(self) -> None:
        self._last: OrderedDict[str, int] = OrderedDict()
        self._offset = 0  # is added to all of them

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
    async def start(self, tasks: asyncio.TaskGroup) -> None:
        self._subscribers: dict[RelayedConnection, GatewaySubscriber] = {}
        self._patterns: Counter[str] = Counter()
        self._returning: Counter[str] = Counter()  # the patterns of the subscribed probes: see loops.py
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
            returning = self._settings.probes.patterns.get(prefix)  # None if it is that of another gateway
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
