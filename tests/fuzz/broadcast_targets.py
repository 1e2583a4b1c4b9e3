"""Fuzz targets for topics, patterns, broadcasts and queue groups, on two whole nodes in virtual time.

A node matches the topics of a peer with its own patterns, and its own topics with the patterns that a peer wants.
"""

from __future__ import annotations

import contextlib
import logging
import re
from collections import Counter
from collections.abc import Callable
from functools import cache
from typing import Any

import zmqcluster as zc
from tests.fuzz.choices import Choices, message_of
from tests.fuzz.message_targets import stamp
from tests.support.native.scheduler_network import Recorder
from tests.support.nodes.memory_cluster import A, B, MemoryCluster, as_process
from zmqcluster.cluster.replica import PeerMessage
from zmqcluster.core import current_scheduler, decode, encode
from zmqcluster.runtime.broadcasts.protocol.notices import EVERYTHING, JOINED, LEAVING, LEFT, LISTED, NOTHING

BUS, GROUPS = zc.PubSub("bus"), zc.Groups("groups", labels=["region=eu"])
BUS_NAME, GROUPS_NAME = "zmqcluster.pubsub:bus", "zmqcluster.groups:groups"
ROUTED, ROUTED_NAME = zc.PubSub("routed", routed=True), "zmqcluster.pubsub:routed"
LINES_MAX = 24
LINE_LENGTH_MAX = 20_000

# What the bytes from 128 on stand for in a pattern or topic.
PIECES = (
    *(".", "*", ">", ".*", "*.", ".>", ">.", "..", "a", "b", ".a", ".b", "\n", "\n+", "\n-", "\n+*."),
    *("é", "e\u0301", "\uff0a", "\uff1e", "\u3002", "\u2028", "\u200b", "\U0010ffff", "\ud800", "\0", " ", "\\"),
    *("x" * 300, ".a" * 1_100, ".*" * 1_100, ".*.a" * 20),
)
TEXT_OF_BYTES = {byte: PIECES[byte % len(PIECES)] for byte in range(128, 256)}
WELL_FORMED = re.compile(r"(?:(?:[^.*>]+|\*)\.)*(?:[^.*>]+|\*|>)")

ODD_VALUES: tuple[Any, ...] = (
    *(None, True, 0, -1, 2**63, 2**64, 10**400, -(10**400), 1.5, float("nan"), "", "t", "*", ">", "..", "é" * 300),
    *(b"", b"\xc1", encode(1), bytearray(1), [], ["t"], (), ("pattern", ">"), ("t", 1), {}, {1}, zc.Pid(A, 1, 0)),
    *(BUS_NAME, GROUPS_NAME),
)
FILTER_TEXTS = ("t", "*", ">", "t.*", "a.>", "", "..", ">.a", "a*", "*" + ".*" * 1_100, "x" * 5_000)
TIMES_MS = (0, 1, 60_000, 2**53 - 1)
NUMBERS = (1, 2, 3, 0, 99, 2**53 - 1)  # the first three are subscriptions of the Bus
NODE_NAMES = ("c@127.0.0.1:7103", A, B, "c", "c@", "c@127.0.0.1:x")


class Crashes(logging.Handler):
    """Collects the crashes of processes from the log, and keeps the expected reports off the terminal."""

    def __init__(self) -> None:
        super().__init__()
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if "crashed" in str(record.msg):
            self.texts.append(record.getMessage())


class Nodes:
    """Two connected nodes with a PubSub, a Bus and Groups. ``b`` is the peer that sends."""

    def __init__(self) -> None:
        self.crashes = Crashes()
        logging.getLogger("zmqcluster").addHandler(self.crashes)
        self.cluster = MemoryCluster()
        self.a, self.b = self.cluster.node(A), self.cluster.node(B)
        for node in (self.a, self.b):
            node.scheduler.spawn(self._run_scopes())
        self.cluster.joined(self.a, self.b)
        self.run_ms(100)

    async def _run_scopes(self) -> None:
        await BUS.start_link()
        await GROUPS.start_link()
        GROUPS.join("everywhere")
        async with zc.AsyncBus(BUS.scope) as bus:
            await bus.publish("a.retained", 1, retain=True)
            for options in ({}, {"latest": True}, {"queue": "q"}):
                zc.spawn_link(self._read, bus.subscribe("t", **options))
            await zc.forever()

    async def _read(self, subscription: Any) -> None:
        with contextlib.suppress(zc.NoConnectionError):  # the node stops
            async with subscription as messages:
                async for _ in messages:
                    pass

    def run_ms(self, ms: float = 3) -> None:
        """Let time pass. Raises if an error has reached the event loop, or a process has crashed."""
        self.cluster.loop.run_ms(ms)
        crashes, self.crashes.texts = self.crashes.texts, []
        assert not crashes, crashes[0]

    def close(self) -> None:
        self.cluster.close()
        logging.getLogger("zmqcluster").removeHandler(self.crashes)

    def end(self, process: Recorder) -> None:
        as_process(self.a, lambda: zc.exit(process.pid, zc.Kill()))
        self.run_ms()
        assert not process.is_alive


_nodes = cache(Nodes)


def stop_nodes() -> None:
    if _nodes.cache_info().currsize:
        _nodes().close()
        _nodes.cache_clear()


# --- patterns


def patterns(content: bytes) -> None:
    """Each line subscribes to a pattern (``+``), unsubscribes (``-``), or is a topic on which both nodes broadcast."""
    nodes = _nodes()
    subscriber = Recorder(nodes.a.scheduler)
    subscribed: Counter[str] = Counter()
    try:
        for whole_line in content.decode("latin-1").translate(TEXT_OF_BYTES).split("\n")[:LINES_MAX]:
            line = whole_line[:LINE_LENGTH_MAX]
            if line.startswith("+") and _is_accepted(subscriber, BUS.subscribe, line[1:]):
                subscribed[line[1:]] += 1
            elif line.startswith("-") and _is_accepted(subscriber, BUS.unsubscribe, line[1:]):
                del subscribed[line[1:]]
            elif not line.startswith(("+", "-")):
                _check_topic(nodes, subscriber, subscribed, line)
    finally:
        nodes.end(subscriber)
    assert as_process(nodes.a, lambda: BUS.subscribers("a.b")) == []


def _is_accepted(subscriber: Recorder, method: Callable[..., None], pattern: str) -> bool:
    error = subscriber.run(lambda: method(pattern=pattern))
    expected: type = type(None)
    if not WELL_FORMED.fullmatch(pattern):
        expected = zc.ConfigError
    elif "\ud800" in pattern:
        expected = zc.EncodeError
    assert type(error) is expected, f"the pattern {pattern!r:.100} gives {error!r:.200}"
    return error is None


def _check_topic(nodes: Nodes, subscriber: Recorder, subscribed: Counter[str], topic: str) -> None:
    count = sum(times for pattern, times in subscribed.items() if _matches(pattern, topic))
    expected = []
    for node in (nodes.a, nodes.b):
        try:
            as_process(node, lambda: BUS.broadcast(topic, zc.node().name))
        except zc.EncodeError:
            assert "\ud800" in topic
        else:
            expected += [(topic, node.name)] * count
    nodes.run_ms()
    assert subscriber.messages == expected, f"{len(subscriber.messages)} messages for the topic {topic!r:.100}"
    subscriber.messages.clear()


def _matches(pattern: str, topic: str) -> bool:
    wanted, given = pattern.split("."), topic.split(".")
    fits = len(given) >= len(wanted) if wanted[-1] == ">" else len(given) == len(wanted)
    return fits and all(each in ("*", ">", token) for each, token in zip(wanted, given, strict=False))


# --- what a peer sends


def broadcasts(content: bytes) -> None:
    """The peer sends broadcasts, notices and profiles with odd fields. Afterwards the node works as before."""
    nodes, choices = _nodes(), Choices(content)
    member = Recorder(nodes.a.scheduler)
    try:
        for join in (lambda: BUS.subscribe("t"), lambda: BUS.subscribe(pattern="*"), lambda: GROUPS.join("t")):
            assert member.run(join) is None
        replicas = [nodes.a.scheduler.whereis(name) for name in (BUS_NAME, GROUPS_NAME)]
        for _ in range(choices.of((1, 2, 3))):
            send = choices.of(SENDERS)
            as_process(nodes.b, lambda send=send: send(nodes, choices))
            nodes.run_ms()
            if A not in nodes.b.nodes():  # a malformed message to a replica ends the session
                nodes.run_ms(100)
                nodes.cluster.joined(nodes.b, nodes.a)
                nodes.run_ms(100)
            as_process(nodes.a, lambda: BUS.broadcast("t", "own"))  # its route follows what the peer has asked for
            nodes.run_ms()
            assert "own" in member.messages
        gaps = filter(None, map(_lagged_in, member.messages))
        assert all(gap.count >= 0 for gap in gaps), "a negative number of messages was lost"
        member.messages.clear()
        as_process(nodes.b, lambda: BUS.broadcast("t", "after"))
        nodes.run_ms()
        # A session that an earlier input has ended may be reported only now.
        received = [each for each in member.messages if _lagged_in(each) is None]
        assert received == ["after", ("t", "after")], f"a later broadcast arrives as {received!r:.200}"
        assert member.run(lambda: GROUPS.pick("t", key=1)) == member.pid
        picked = member.run(lambda: GROUPS.pick("everywhere", near="region"))
        assert type(picked) is zc.Pid, repr(picked)
        assert replicas == [nodes.a.scheduler.whereis(name) for name in (BUS_NAME, GROUPS_NAME)], "a scope has crashed"
    finally:
        nodes.end(member)


def _lagged_in(message: Any) -> zc.Lagged | None:
    item = message[1] if type(message) is tuple and len(message) == 2 else message
    return item if type(item) is zc.Lagged else None


def _fields(choices: Choices, *usual: Any) -> list[Any]:
    return [choices.of(ODD_VALUES) if choices.of((False, False, True)) else each for each in usual]


def _scope(choices: Choices) -> str:
    return choices.of((BUS_NAME, GROUPS_NAME))


def _send(nodes: Nodes, head: bytes, payload: bytes = b"") -> None:
    connection = nodes.b.scheduler.connection_to(A)
    assert connection is not None
    connection.send_broadcast(head + payload)


def _send_broadcast(nodes: Nodes, choices: Choices) -> None:
    head = tuple(_fields(choices, _scope(choices), "t", None))
    odd_heads = (head[:2], (*head, 1), list(head), *ODD_VALUES)
    _send(nodes, encode(choices.mostly(head, odd_heads)), choices.of((encode(1), b"", b"\xc1", b"\1\1", b"\x92\1")))


def _send_dropped(nodes: Nodes, choices: Choices) -> None:
    fields = _fields(choices, _scope(choices), choices.of(("t", None)), 1)
    tag = choices.mostly("broadcast.dropped", ["broadcast.listening"])
    _send(nodes, message_of(tag, [encode(each) for each in choices.mostly(fields, [[], fields[:2]])]))


def _send_total(nodes: Nodes, choices: Choices) -> None:
    _send(nodes, message_of("broadcast.total", [encode(each) for each in _fields(choices, _scope(choices), 1, 0)]))


def _send_first(nodes: Nodes, choices: Choices) -> None:
    """Send one of a node's first broadcasts, or their gap: an integer precedes the head."""
    uptime_ms = choices.of((*TIMES_MS, -1, 2**63 - 1, 2**63, 2**64, -(2**63), 10**400, True))
    broadcast = encode(tuple(_fields(choices, _scope(choices), "t", None))) + encode(1)
    gap = message_of("broadcast.dropped", [encode(each) for each in _fields(choices, _scope(choices), None, 1)])
    _send(nodes, encode(uptime_ms), choices.of((broadcast, gap, b"", b"\xc1", encode(1) + broadcast)))


def _send_notice(nodes: Nodes, choices: Choices, tag: str, *usual: Any) -> None:
    fields = _seldom_odd(choices, *usual)
    _send(nodes, message_of(tag, [encode(each) for each in choices.mostly(fields, [fields[:-1], (*fields, 1)])]))


def _seldom_odd(choices: Choices, *usual: Any) -> tuple[Any, ...]:
    return tuple(choices.mostly(each, ODD_VALUES) for each in usual)


def _several(choices: Choices, item: Callable[[Choices], Any]) -> tuple[Any, ...]:
    return _seldom_odd(choices, *(item(choices) for _ in range(choices.of((1, 0, 2)))))


def _filter(choices: Choices) -> tuple[Any, ...]:
    return _seldom_odd(choices, choices.of(FILTER_TEXTS), choices.of((False, True)), choices.of((False, True)))


def _skip(choices: Choices) -> tuple[Any, ...]:
    return _seldom_odd(choices, choices.of((None, _filter(choices))), choices.of(TIMES_MS))


def _send_greeting(nodes: Nodes, choices: Choices) -> None:
    scopes = choices.of((_several(choices, _scope), None))
    clients = _seldom_odd(choices, choices.of(NODE_NAMES))
    _send_notice(nodes, choices, "broadcast.greeting", choices.of(TIMES_MS), scopes, clients, choices.of((False, True)))


def _send_client_ended(nodes: Nodes, choices: Choices) -> None:
    _send_notice(nodes, choices, "broadcast.client_ended", choices.of(NODE_NAMES))


def _send_departed(nodes: Nodes, choices: Choices) -> None:
    publisher = (choices.of(NODE_NAMES), choices.of(range(256)), _several(choices, _scope))
    times_ms = (choices.of(TIMES_MS), choices.of(TIMES_MS))
    _send_notice(nodes, choices, "broadcast.departed", *publisher, *times_ms, choices.of((True, False)))


def _send_interest(nodes: Nodes, choices: Choices) -> None:
    extent = choices.of((LISTED, LISTED, NOTHING, EVERYTHING))
    changes = (_several(choices, _filter), _several(choices, _filter))
    _send_notice(nodes, choices, "broadcast.interest", _scope(choices), extent, *changes)


def _send_confirmed(nodes: Nodes, choices: Choices) -> None:
    """A new scope of the node awaits an answer, and this one precedes the real one. Other scopes have not asked."""

    async def ask() -> None:
        await ROUTED.start_link()
        ROUTED.subscribe("t")
        zc.exit(zc.self(), zc.Shutdown())

    if nodes.a.scheduler.whereis(ROUTED_NAME) is None:
        nodes.a.scheduler.spawn(ask())
    scope = choices.of((ROUTED_NAME, BUS_NAME, GROUPS_NAME))
    _send_notice(nodes, choices, "broadcast.confirmed", scope, _several(choices, _skip))


def _send_discarding(nodes: Nodes, choices: Choices) -> None:
    _send_notice(nodes, choices, "broadcast.discarding")


def _send_mark(nodes: Nodes, choices: Choices) -> None:
    _send_notice(nodes, choices, "broadcast.mark", choices.of(NUMBERS), choices.of((False, True)))


def _send_count(nodes: Nodes, choices: Choices) -> None:
    tag = choices.of(("broadcast.mark_reached", "broadcast.handled"))
    _send_notice(nodes, choices, tag, choices.of(NUMBERS), choices.of(NUMBERS))


def _send_member(nodes: Nodes, choices: Choices) -> None:
    member = (_scope(choices), choices.of(NUMBERS), choices.of(("q", "r")), *_filter(choices)[:2])
    state = choices.of((JOINED, LEAVING, LEFT))
    _send_notice(nodes, choices, "broadcast.member", *member, state, choices.of((None, *TIMES_MS)))


def _send_retaining(nodes: Nodes, choices: Choices) -> None:
    _send_notice(nodes, choices, "broadcast.retaining", _scope(choices))


def _send_retained_wanted(nodes: Nodes, choices: Choices) -> None:
    fields = (_scope(choices), choices.of(NUMBERS), *_filter(choices)[:2])
    if choices.of((True, False)):
        _send_notice(nodes, choices, "broadcast.retained_wanted", *fields)
    else:
        _send_notice(nodes, choices, "broadcast.earlier_values_wanted", *fields, choices.of(NUMBERS))


def _send_inquiry(nodes: Nodes, choices: Choices) -> None:
    question = (_scope(choices), choices.of((None, *FILTER_TEXTS)))
    if choices.of((True, False)):
        _send_notice(nodes, choices, "broadcast.inquiry", *question, choices.of((True, False)))
    else:
        _send_notice(nodes, choices, "broadcast.attendance", *question, (("b", choices.of(NUMBERS)),))


def _send_stall(nodes: Nodes, choices: Choices) -> None:
    names = choices.of(((), (A,), (A, B)))
    if choices.of((True, False)):
        _send_notice(nodes, choices, "broadcast.stalled", _scope(choices), choices.of(NUMBERS), names)
    else:
        search = _seldom_odd(choices, choices.of(NUMBERS), choices.of((A, B)), choices.of(NUMBERS), choices.of(NUMBERS))
        awaited = (choices.of(NUMBERS), choices.of(NUMBERS), choices.of((True, False)))
        _send_notice(nodes, choices, "broadcast.deadlock_probe", search, *awaited, names)


def _send_addressed(nodes: Nodes, choices: Choices) -> None:
    head = _seldom_odd(choices, _scope(choices), choices.of(FILTER_TEXTS), None, choices.of(NUMBERS))
    _send(nodes, encode(head), choices.of((encode(1), b"", b"\xc1", b"\x92\1")))


def _send_with_headers(nodes: Nodes, choices: Choices) -> None:
    headers = choices.of((encode({"a": "b"}), encode({"a": 1}), encode([]), b"\x81", b""))
    length = choices.of((len(headers), 0, len(headers) + 1, 2**16 - 1)).to_bytes(2, "big")
    _send(nodes, encode((_scope(choices), "t", None)), b"\xc1" + length + headers + choices.of((encode(1), b"")))


def _send_stamped(nodes: Nodes, choices: Choices) -> None:
    """Send a stamp that is whole, cut off or doubled, before or after an uptime, and before a head or a notice."""
    whole = stamp(choices.of((1, 0, 2**64 - 1)), choices.of((1, 0, 2**64 - 1)))
    stamps = choices.of((whole, whole, whole * 2, whole[: choices.of(range(1, len(whole)))]))
    uptime = encode(choices.of(TIMES_MS))
    head = _seldom_odd(choices, _scope(choices), "t", None, choices.of(NUMBERS))
    total = message_of("broadcast.total", [encode(each) for each in (_scope(choices), 1, 0)])
    rest = choices.of((encode(head[:3]) + encode(1), encode(head) + encode(1), encode(head[:3]), total, b""))
    _send(nodes, choices.of((stamps, uptime + stamps, stamps + uptime, stamps + uptime + stamps)), rest)


def _send_profile(nodes: Nodes, choices: Choices) -> None:
    """Send it as a message, or as the call of a node that stops."""
    fields = _fields(choices, tuple(_fields(choices, "region=eu")), False, True)
    profile = decode(message_of("groups.profile", [encode(each) for each in fields]))
    parcel = PeerMessage(_fields(choices, B)[0], profile)
    if choices.of((True, False)):
        nodes.b.scheduler.deliver(nodes.a.scheduler.whereis(GROUPS_NAME), parcel)
    else:
        nodes.b.scheduler.spawn(_call(parcel))


async def _call(parcel: PeerMessage) -> None:
    with contextlib.suppress(zc.ClusterError, TimeoutError):
        await current_scheduler().call_internal((GROUPS_NAME, A), parcel, None, None)


SENDERS = (
    *(_send_broadcast, _send_dropped, _send_total, _send_profile, _send_first),
    *(_send_greeting, _send_departed, _send_interest, _send_confirmed, _send_discarding),
    *(_send_mark, _send_count, _send_member, _send_retaining, _send_retained_wanted, _send_addressed, _send_stamped),
    _send_with_headers,
    _send_inquiry,
    _send_client_ended,
    _send_stall,
)
