"""Samples of the wire format, made by the current code: one of each frame, envelope and value.

    samples() -> {"control HELLO": b"...", "envelope CALL_METHOD by name": b"...", "value tuple": b"...", ...}
    python -m tests.support.native.wire_samples        writes tests/conformance/wire_v1.txt and wire_v1_messages.txt

The envelopes are those between two schedulers whose names, incarnations and ids are always the same.
"""

from __future__ import annotations

import contextlib
import pkgutil
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import patch
from uuid import UUID
from zoneinfo import ZoneInfo

import zmqcluster
from tests.support.native.broadcast_ends import link_over
from tests.support.native.scheduler_network import DATA_HEADER_BYTES, Echo, Recorder, SchedulerNetwork, start_echo
from tests.support.native.stream_ends import StreamEnds
from zmqcluster import _core as core
from zmqcluster import exits
from zmqcluster.core import encode, message
from zmqcluster.errors import CallTimeout
from zmqcluster.native.ids import Pid, Ref
from zmqcluster.native.message_types import MESSAGE_TYPES_BY_TAG
from zmqcluster.network.protocol.failure_detector import detector_events
from zmqcluster.network.protocol.session import handshake
from zmqcluster.network.transport.security.keyring import Keyring, derive_key
from zmqcluster.network.transport.security.login import make_token
from zmqcluster.network.transport.security.mutual_auth import Identity, Prover, Verifier
from zmqcluster.network.wire.control_messages import encode_control
from zmqcluster.network.wire.frames import (
    Kind,
    delta_frame,
    heartbeat_ack,
    heartbeat_ack_prefix,
    heartbeat_prefix,
    lost_frame,
)
from zmqcluster.network.wire.udp_probe import UdpProbe, encode_udp_probe
from zmqcluster.runtime.connections.relay import protocol
from zmqcluster.runtime.connections.relay.outbox import encode_packet
from zmqcluster.runtime.connections.relay.protocol import Packet
from zmqcluster.support.constants import LONG_ENVELOPE_BYTES

A, B = "a@10.0.0.1:7100", "b@10.0.0.2:7100"
INCARNATION = 450_000_000_000_007
EPOCH = 0x1122_3344_5566_7788
NEED_A_PROGRAM = ("__main__", "django.models", "django.admin")  # these cannot just be imported
DEMO = "zmqcluster.demo"
PART_SAMPLE_BYTES = 64  # the sample has only the beginning of a part

NODE = handshake.NodeDescription(
    A,
    INCARNATION,
    "zmqcluster",
    (1, 1),
    ("mesh",),
    ("ipc:///run/z/a.ipc", "tcp://10.0.0.1:7100"),
    ("tcp://10.0.0.1:20001",),
)
CONTROL: list[Any] = [
    handshake.Hello(NODE, B, 5, 1),
    handshake.Welcome(NODE, B, 6, 2, 5),
    handshake.Refused(5, "cluster", "this is cluster 'c', not 'd'"),
    handshake.Ready(A, EPOCH),
    handshake.Goodbye(EPOCH),
    handshake.GoodbyeAck(EPOCH),
    handshake.Neighbours(EPOCH, (handshake.Neighbour(B, INCARNATION, ("tcp://10.0.0.2:7100",)),)),
    detector_events.Ping(3),
    detector_events.Ack(3),
    detector_events.PingRequest(B, INCARNATION, 57),
    detector_events.Alive(B, INCARNATION, 58),
    detector_events.Suspect(B, INCARNATION, 57),
    detector_events.Lost(A, B, EPOCH),
    detector_events.Watch(A, B, 7, is_silent=True),
]
GOSSIP = {
    "BEAT": heartbeat_prefix(A, INCARNATION) + bytes.fromhex("0000000000000039 0000001e"),
    "DELTA": delta_frame(A, INCARNATION, "topic", encode(("put", 5))),
    "LOST": lost_frame(A, INCARNATION, B, EPOCH),
}
PACKETS = {
    "DATA": Packet(protocol.DATA, B, 2, 5, encode_control(handshake.Goodbye(EPOCH))),
    "ACK": Packet(protocol.ACK, A, 2, 6),
    "PROBE": Packet(protocol.PROBE, B, 2, 6),
    "MISSING": Packet(protocol.MISSING, A, 2, 5),
    "REPLY": Packet(protocol.REPLY, A, 2, 0, encode_control(handshake.Refused(EPOCH, handshake.ENDED))),
    "UP": Packet(protocol.UP, B, 0, INCARNATION, [[handshake.DIALS, handshake.MESH], ["ipc:///run/b"]]),
    "DOWN": Packet(protocol.DOWN, B),
    "DIED": Packet(protocol.DIED, B, 0, INCARNATION),
}
UDP_PROBES = [UdpProbe(kind, INCARNATION, A, 3) for kind in (Kind.PING, Kind.ACK)]
COOKIE = "twenty random letters"


@message(tag="sample.colour")
class Colour(Enum):
    RED = 1


@message(tag="sample.point")
@dataclass(frozen=True)
class Point:
    x: int
    y: float


VALUES: dict[str, Any] = {
    "None": None,
    "bool": [False, True],
    "int": [0, -1, 127, -32, 128, 65_535, 2**32, -(2**31), 2**63 - 1],
    "big int": [2**64, -(2**64)],
    "float": 0.5,
    "str": ["", "é", "x" * 40],
    "bytes": b"\x00\xff",
    "list": [1, [2]],
    "tuple": (1, (2,)),
    "dict": {"a": 1, 2: None},
    "set": {3, 1, 2},
    "frozenset": frozenset({1}),
    "Pid": Pid(A, INCARNATION, 2**33),
    "Ref": Ref(A, INCARNATION, 9),
    "datetime": [datetime(2024, 6, 1, 12, 30), datetime(2024, 6, 1, tzinfo=UTC)],
    "Decimal": Decimal("1.50"),
    "UUID": UUID(int=7),
    "enum": Colour.RED,
    "message": Point(1, 2.0),
    "date": date(2024, 6, 1),
    "time": time(12, 30, fold=1),
    "timedelta": timedelta(days=1, seconds=-1),
    "exit reasons": [
        exits.Normal(),
        exits.Shutdown("x"),
        exits.Kill(),
        exits.Killed(),
        exits.NoProcess(),
        exits.NoConnection(B),
        exits.TimedOut(),
        exits.NameConflict("key", 1, "names", Pid(B, 1, 2)),
        exits.Crashed("ValueError", "text", "trace"),
    ],
    "signals passed on": [
        core.Exit(Pid(A, INCARNATION, 2**33), exits.Killed()),
        core.Down(Ref(A, INCARNATION, 9), ("till", B), exits.NoProcess()),
    ],
    "noted": [datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")), deque([Point(1, 2.0)], 5)],
}


def samples() -> dict[str, bytes]:
    """Return the bytes of every sample, by its name."""
    found = {f"control {name_of(each)}": encode_control(each) for each in CONTROL}
    found |= {f"relay {name}": encode_packet(packet) for name, packet in PACKETS.items()}
    found |= {f"gossip {name}": frame for name, frame in GOSSIP.items()}
    found["heartbeat ack"] = heartbeat_ack(heartbeat_ack_prefix("scope", B, Pid(A, INCARNATION, 7), 1_000), 57)
    found |= {f"datagram {udp_probe.kind.name}": encode_udp_probe(udp_probe, EPOCH) for udp_probe in UDP_PROBES}
    found |= security()
    found |= envelopes()
    found |= {f"value {name}": encode(value) for name, value in VALUES.items()}
    return found


def as_lines() -> list[str]:
    """Return the samples, one per line."""
    return [f"{name}: {content.hex()}" for name, content in samples().items()]


def message_lines() -> list[str]:
    """Return tag and fields of every message type of the package, but not of its demo, one per line, sorted."""
    for module in pkgutil.walk_packages(zmqcluster.__path__, "zmqcluster."):
        if not module.name.endswith(NEED_A_PROGRAM) and not module.name.startswith(DEMO):
            with contextlib.suppress(ImportError):  # of an extra that is not installed
                import_module(module.name)
    types = [(each.cls.__module__, each) for each in MESSAGE_TYPES_BY_TAG.values()]
    package = [each for module, each in types if module.startswith("zmqcluster.") and not module.startswith(DEMO)]
    return sorted(f"{each.tag}: {' '.join(each.field_names or ())}".rstrip() for each in package)


def from_lines(text: str) -> dict[str, bytes]:
    """Return the samples of ``as_lines``."""
    pairs = (line.split(": ") for line in text.splitlines() if line and not line.startswith("#"))
    return {name: bytes.fromhex(content) for name, content in pairs}


def name_of(control: Any) -> str:
    """Return the kind of a control message: GOODBYE_ACK for GoodbyeAck."""
    name = type(control).__name__
    return "".join(f"_{letter}" if letter.isupper() and at else letter for at, letter in enumerate(name)).upper()


# --- security: keys derived from a cookie, and authentication


def security() -> dict[str, bytes]:
    key = derive_key(COOKIE)
    found = {
        "key id": key.mark,
        "key curve": key.curve,
        "key proof": key.proof,
        "key token": key.token,
        "key seal": key.seal,
        "ticket": make_token(key, b"zmqcluster links", 1_700_000_000_000, bytes(range(16))),
    }
    with patch("secrets.token_bytes", lambda count: bytes(range(count))):
        dialler, acceptor = Prover(key, Identity(A, INCARNATION)), Verifier(Keyring(COOKIE), Identity(B, INCARNATION))
    asked = found["proof ASK"] = dialler.ask()
    challenge = found["proof CHALLENGE"] = acceptor.on_frame(b"connection", asked) or b""
    proof = found["proof PROOF"] = dialler.on_reply(challenge) or b""
    found["proof PROVED"] = acceptor.on_frame(b"connection", proof) or b""
    return found


# --- envelopes


@contextmanager
def connected_network() -> Iterator[SchedulerNetwork]:
    network = SchedulerNetwork("a", "b")
    try:
        network.connect("a", "b")
        yield network
    finally:
        network.close()


class EnvelopeLog:
    """Two connected nodes with a process on each. Records the envelopes that an action sends."""

    def __init__(self, network: SchedulerNetwork) -> None:
        self.network = network
        self.samples: dict[str, bytes] = {}
        self.echo = Echo()
        self.local = Recorder(network["a"], name="near")
        self.remote = Recorder(network["b"], name="far")
        self.server = start_echo(network["b"], self.echo, name="server")
        network.run()

    def record(self, name: str, action: Callable[[], Any], *, size_bytes: int | None = None) -> Any:
        """Run ``action`` on ``a``, record the envelopes that ``a`` sends, and deliver them."""
        result = self.local.run(action)
        if isinstance(result, core.Call):
            result.close()  # nobody awaits it
        return self.save(name, ("a", "b"), result, size_bytes)

    def record_reply(self, name: str, action: Callable[[], Any]) -> None:
        """Run ``action``, and record the envelopes that ``b`` sends to ``a``."""
        action()
        self.network["b"].drain()
        self.save(name, ("b", "a"), None, None)

    def save(self, name: str, direction: tuple[str, str], result: Any, size_bytes: int | None) -> Any:
        frames = [frame for frame in self.network.wires[direction].frames if len(frame) > DATA_HEADER_BYTES]
        assert frames, name
        if name == "SEND by pid":
            self.samples["frame DATA"] = frames[0]
        self.samples[f"envelope {name}"] = b"".join(frame[DATA_HEADER_BYTES:] for frame in frames)[:size_bytes]
        self.network.run()
        return result


def envelopes() -> dict[str, bytes]:
    """Return one envelope of each kind, and of some kinds one for each form of destination."""
    with connected_network() as network:
        envelope_log = EnvelopeLog(network)
        _messages(envelope_log)
        _requests(envelope_log)
        _signals(envelope_log)
        _traced_requests(envelope_log)
        _pressure(envelope_log)
        _timeout_and_error_copy(envelope_log)
        _broadcast(envelope_log)
    return envelope_log.samples | _memory_offer() | _stream()


def _messages(envelope_log: EnvelopeLog) -> None:
    remote = envelope_log.remote
    alias = remote.run(core.alias)
    envelope_log.record("SEND by pid", lambda: core.send(remote.pid, "hello"))
    envelope_log.record("SEND by name", lambda: core.send(("far", "b"), {"n": 7}))
    envelope_log.record("SEND by alias", lambda: core.send(alias, "hello"))
    long = bytes(LONG_ENVELOPE_BYTES + 1)
    envelope_log.record("PART, its beginning", lambda: core.send(remote.pid, long), size_bytes=PART_SAMPLE_BYTES)


def _requests(envelope_log: EnvelopeLog) -> None:
    a, server = envelope_log.network["a"], envelope_log.server
    envelope_log.record("CALL by pid", lambda: a.call(server, "hold", None))
    envelope_log.record("CALL_METHOD by name", lambda: a.call(("server", "b"), (1, 2), None, "add", {"unit": "EUR"}))
    envelope_log.record("CAST by pid", lambda: a.cast(server, "note"))
    envelope_log.record("CAST_METHOD by name", lambda: a.cast(("server", "b"), (1,), "note", None))
    (held,) = envelope_log.echo.held
    envelope_log.record_reply("REPLY", lambda: held.reply("value"))
    envelope_log.record("CALL to the node itself", lambda: a.call(Pid("b", 0, 0), ("m:f", (1,)), None, "$call", {}))
    envelope_log.record("CALL of nobody", lambda: a.call(("nobody", "b"), 5, None))
    envelope_log.record("CALL that is refused", lambda: a.call(server, "hold", None))
    held = envelope_log.echo.held[-1]
    envelope_log.record_reply("FAIL error", lambda: held.fail(CallTimeout("server", 5.0)))
    envelope_log.record("CALL that another error ends", lambda: a.call(server, "hold", None))
    other = envelope_log.echo.held[-1]
    envelope_log.record_reply("FAIL refused", lambda: other.fail(_without_copy(ValueError("not today"))))


def _without_copy(error: Exception) -> Exception:
    """Give the error an attribute whose name cannot be encoded, so that only its class and text can be sent."""
    vars(error)[object()] = None
    return error


class TraceSample:
    """A tracer, and each of its spans."""

    carrier = {"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}

    def start_call(self, *_: object) -> TraceSample:
        return self

    start_cast = start_handler = start_call

    def enter(self) -> None:
        """The sample has no context."""

    def end(self, _: object) -> None:
        """Nobody reads the spans."""

    end_call = end


def _traced_requests(envelope_log: EnvelopeLog) -> None:
    a = envelope_log.network["a"]
    tracer: Any = TraceSample()
    core.set_tracer(tracer)
    envelope_log.record("CALL of a trace", lambda: a.call(("server", "b"), 5, None))
    envelope_log.record("CAST_METHOD of a trace", lambda: a.cast(("server", "b"), (1,), "note", None))
    core.set_tracer(None)


def _signals(envelope_log: EnvelopeLog) -> None:
    local, remote, network = envelope_log.local, envelope_log.remote, envelope_log.network
    ref = envelope_log.record("MONITOR by name", lambda: core.monitor(("far", "b")))
    envelope_log.record("DEMONITOR", lambda: core.demonitor(ref))
    envelope_log.record("LINK", lambda: core.link(remote.pid))
    envelope_log.record("UNLINK", lambda: core.unlink(remote.pid))
    envelope_log.record("EXIT", lambda: network["a"].exit(local.pid, remote.pid, "asked"))
    ending = Recorder(network["b"], trap=False)
    envelope_log.record("LINK to one that ends", lambda: core.link(ending.pid))
    envelope_log.record("MONITOR by pid", lambda: core.monitor(ending.pid))
    envelope_log.record_reply(
        "EXIT_LINKED and DOWN", lambda: network["b"].exit(ending.pid, ending.pid, exits.Shutdown("done"))
    )
    linked = Recorder(network["b"])
    linked.run(core.link, local.pid)
    network.run()
    linked.run(core.unlink, local.pid)
    network["b"].drain()
    for frame in network.wires["b", "a"].frames:
        network["a"].feed_bytes(b"b>a", frame)
    network.wires["b", "a"].frames.clear()
    network["a"].drain()
    envelope_log.save("UNLINKED", ("a", "b"), None, None)


def _pressure(envelope_log: EnvelopeLog) -> None:
    network = envelope_log.network
    network["b"].mailbox_bytes_max = 2**20
    envelope_log.remote.run(core.pause_self)
    for _ in range(10):
        network["b"].deliver(envelope_log.remote.pid, bytes(50_000))
    network["a"].deliver(("far", "b"), "hello")
    network["a"].drain()
    for frame in network.wires["a", "b"].frames:
        network["b"].feed_bytes(b"a>b", frame)
    network.wires["a", "b"].frames.clear()
    envelope_log.record_reply("PRESSURE", lambda: None)


def _timeout_and_error_copy(envelope_log: EnvelopeLog) -> None:
    a, server = envelope_log.network["a"], envelope_log.server
    envelope_log.record("CALL with a timeout", lambda: a.call(server, "hold", 5.0))
    held = envelope_log.echo.held[-1]
    envelope_log.record_reply("FAIL raised", lambda: held.fail(ValueError("not today")))


def _broadcast(envelope_log: EnvelopeLog) -> None:
    connection = envelope_log.network["a"].connection_to("b")
    head = core.encode(("zmqcluster.pubsub:events", "prices", None))
    envelope_log.record("BROADCAST", lambda: connection.send_broadcast(head + core.encode("hello")))
    link = link_over(connection)
    stamped = core.Delivery("prices", core.encode("hello"), number=0x0102030405060708, time_ns=1_700_000_000 * 10**9)
    envelope_log.record("BROADCAST with a stamp", lambda: link.send(head, stamped, 0))
    envelope_log.record("BROADCAST with an uptime and a stamp", lambda: link.send(head, stamped, 0, core.encode(250)))
    with_headers = core.Delivery("prices", core.headers_prefix(core.encode({"tenant": "a"})) + core.encode("hello"))
    envelope_log.record("BROADCAST with headers", lambda: link.send(head, with_headers, 0))


class SharingSample:
    """Offers a segment that does not exist."""

    has_offered = False
    accepted_segment = None

    def offer(self) -> list[object]:
        self.has_offered = True
        return [4321, 7, "token", 0]

    def accept(self, offer: object) -> bool:
        assert offer == self.offer()
        return False

    def close(self) -> None:
        """It holds nothing."""


def _memory_offer() -> dict[str, bytes]:
    with connected_network() as network:
        network.connection("a", "b").share_memory(SharingSample())
        network["a"].deliver(("far", "b"), bytes(LONG_ENVELOPE_BYTES))
        network.turn()
        return {"envelope MEMORY, an offer": network.wires["a", "b"].frames[0][DATA_HEADER_BYTES:]}


def _stream() -> dict[str, bytes]:
    async def words() -> AsyncGenerator[str]:
        yield "hello"

    with connected_network() as network:
        stream = StreamEnds(network, words())
        stream.inbox.send_credit()
        credit = network.wires["a", "b"].frames[0]
        network.transfer()
        network.turn()
        items = network.wires["b", "a"].frames[-1]
        return {"envelope CREDIT": credit[DATA_HEADER_BYTES:], "envelope ITEMS": items[DATA_HEADER_BYTES:]}


if __name__ == "__main__":
    FOLDER = Path(__file__).parents[2] / "conformance"
    (FOLDER / "wire_v1.txt").write_text("\n".join(as_lines()) + "\n")
    (FOLDER / "wire_v1_messages.txt").write_text("\n".join(message_lines()) + "\n")
