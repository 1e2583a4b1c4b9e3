"""Control frames: the message class of each kind, its fields on the wire, and their limits.

    HELLO   {name, incarnation, cluster, versions, capabilities, links, gossip, to, epoch, attempt}
    WELCOME {... all of HELLO, echo}      REFUSED {epoch, reason, detail}
    READY   {name, epoch}      GOODBYE {epoch, and perhaps crash}      GOODBYE_ACK {epoch}
    NEIGHBOURS {epoch, nodes: [[name, incarnation, [endpoint, ...]], ...]}
    PING    {number}      ACK {number}      LOST {by, target, epoch}
    PING_REQUEST {target, incarnation, number}      ALIVE, SUSPECT {the same}
    WATCH   {to, target, incarnation, is_silent}

Rules: a field that is missing, of another type or beyond its limit raises a ``DecodeError`` that names it. An unknown
field is ignored, so a later version may add some. A decoded message needs no further checks.
"""

import dataclasses
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from operator import attrgetter
from typing import Any

from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.ids import NodeName
from zmqcluster.network.protocol.failure_detector.detector_events import (
    Ack,
    Alive,
    Lost,
    Ping,
    PingRequest,
    Probe,
    Suspect,
    Watch,
)
from zmqcluster.network.protocol.session.handshake import (
    Control,
    Goodbye,
    GoodbyeAck,
    Hello,
    Neighbour,
    Neighbours,
    NodeDescription,
    Ready,
    Refused,
    Welcome,
)
from zmqcluster.network.wire.frames import Kind
from zmqcluster.network.wire.msgpack_codec import pack, unpack
from zmqcluster.support.constants import CONTROL_BYTES_MAX, NODE_NAME_BYTES_MAX

Check = Callable[[Any], Any]  # converts a field, or raises a ValueError that says what was expected

TEXT_CHARACTERS_MAX = 1_000
ENDPOINTS_MAX = 32
CAPABILITIES_MAX = 1_000
NEIGHBOURS_MAX = 1_000


def _node_name(value: Any) -> str:
    if not isinstance(value, str) or len(value.encode()) > NODE_NAME_BYTES_MAX:
        raise ValueError(f"a node name of at most {NODE_NAME_BYTES_MAX} bytes")
    try:
        return _parsed(value)
    except ConfigError:
        raise ValueError("a node name like 'orders@10.0.0.7:7101'") from None


@lru_cache(maxsize=NEIGHBOURS_MAX)
def _parsed(name: str) -> str:
    """Cached, because every peer sends the names of all others."""
    return str(NodeName.parse(name))


def _u64(value: Any) -> int:
    if type(value) is not int or not 0 <= value < 2**64:
        raise ValueError("a number of 64 bits")
    return value


def _flag(value: Any) -> bool:
    if type(value) is not bool:
        raise ValueError("true or false")
    return value


def _text(value: Any) -> str:
    if not isinstance(value, str) or len(value) > TEXT_CHARACTERS_MAX:
        raise ValueError(f"text of at most {TEXT_CHARACTERS_MAX} characters")
    return value


def _texts(value: Any, count_max: int = ENDPOINTS_MAX) -> tuple[str, ...]:
    if not isinstance(value, list | tuple) or len(value) > count_max:
        raise ValueError(f"a list of at most {count_max} texts")
    return tuple(_text(text) for text in value)


def _versions(value: Any) -> tuple[int, int]:
    if not isinstance(value, list | tuple) or len(value) != 2:
        raise ValueError("the least and the greatest version")
    least, greatest = _u64(value[0]), _u64(value[1])
    if least > greatest:
        raise ValueError("the least and the greatest version")
    return least, greatest


def _neighbours(value: Any) -> tuple[Neighbour, ...]:
    if not isinstance(value, list | tuple) or len(value) > NEIGHBOURS_MAX:
        raise ValueError(f"a list of at most {NEIGHBOURS_MAX} nodes")
    if not all(isinstance(each, list | tuple) and len(each) == 3 for each in value):
        raise ValueError("a list of (name, incarnation, links)")
    return tuple(Neighbour(_node_name(name), _u64(number), _texts(endpoints)) for name, number, endpoints in value)


NODE_DESCRIPTION: Mapping[str, Check] = {  # in the order of the fields of NodeDescription
    "name": _node_name,
    "incarnation": _u64,
    "cluster": _text,
    "versions": _versions,
    "capabilities": partial(_texts, count_max=CAPABILITIES_MAX),
    "links": _texts,
    "gossip": _texts,
}
node_description_values = attrgetter(*(field.name for field in dataclasses.fields(NodeDescription)))
OFFER: Mapping[str, Check] = {"to": _text, "epoch": _u64, "attempt": _u64}
EPOCH: Mapping[str, Check] = {"epoch": _u64}
NUMBER: Mapping[str, Check] = {"number": _u64}
HEARTBEAT_OF: Mapping[str, Check] = {"target": _node_name, "incarnation": _u64, "number": _u64}

SCHEMA: Mapping[Kind, tuple[type[Control | Probe], Mapping[str, Check]]] = {
    Kind.HELLO: (Hello, OFFER),
    Kind.WELCOME: (Welcome, {**OFFER, "echo": _u64}),
    Kind.REFUSED: (Refused, {**EPOCH, "reason": _text, "detail": _text}),
    Kind.READY: (Ready, {"name": _node_name, **EPOCH}),
    Kind.GOODBYE: (Goodbye, EPOCH),
    Kind.GOODBYE_ACK: (GoodbyeAck, EPOCH),
    Kind.NEIGHBOURS: (Neighbours, {**EPOCH, "nodes": _neighbours}),
    Kind.PING: (Ping, NUMBER),
    Kind.ACK: (Ack, NUMBER),
    Kind.PING_REQUEST: (PingRequest, HEARTBEAT_OF),
    Kind.ALIVE: (Alive, HEARTBEAT_OF),
    Kind.SUSPECT: (Suspect, HEARTBEAT_OF),
    Kind.LOST: (Lost, {"by": _node_name, "target": _node_name, "epoch": _u64}),
    Kind.WATCH: (Watch, {"to": _node_name, "target": _node_name, "incarnation": _u64, "is_silent": _flag}),
}
KINDS = {message: kind for kind, (message, _) in SCHEMA.items()}


def encode_control(message: Control | Probe) -> bytes:
    """Return the frame of ``message``.

    Raises:
        FrameTooLarge: its texts are too long.
    """
    return _encode_ready(message.name, message.epoch) if type(message) is Ready else _encode(message)


@lru_cache(maxsize=1024, typed=True)  # a session repeats it for as long as it is up
def _encode_ready(name: str, epoch: int) -> bytes:
    return _encode(Ready(name, epoch))


def _encode(message: Control | Probe) -> bytes:
    kind = KINDS[type(message)]
    fields = {field: getattr(message, field) for field in SCHEMA[kind][1]}
    if isinstance(message, Hello | Welcome):
        fields |= zip(NODE_DESCRIPTION, node_description_values(message.node), strict=True)
    elif isinstance(message, Neighbours):
        fields["nodes"] = [(each.name, each.incarnation, each.endpoints) for each in message.nodes]
    elif isinstance(message, Goodbye) and message.crash:
        fields["crash"] = message.crash
    return bytes((kind,)) + pack(fields, CONTROL_BYTES_MAX - 1)


def decode_control(frame: bytes) -> Control | Probe:
    """Return the message in ``frame``.

    Raises:
        DecodeError: it is not a control frame, or one of its fields is malformed.
    """
    if not frame or len(frame) > CONTROL_BYTES_MAX:
        raise DecodeError(0, f"a control frame has 1 to {CONTROL_BYTES_MAX} bytes, not {len(frame)}")
    if frame[0] not in SCHEMA:
        raise DecodeError(0, f"kind {frame[0]} is not a control frame")
    message, checks = SCHEMA[Kind(frame[0])]
    packed = unpack(frame[1:])
    fields = _checked(packed, checks)
    if message in (Hello, Welcome):
        fields["node"] = NodeDescription(*_checked(packed, NODE_DESCRIPTION).values())
    elif message is Goodbye and "crash" in packed:
        fields |= _checked(packed, {"crash": _text})
    return message(**fields)


def _checked(packed: Mapping[Any, Any], checks: Mapping[str, Check]) -> dict[str, Any]:
    fields = {}
    for field, check in checks.items():
        if field not in packed:
            raise DecodeError(1, f"field {field!r} is missing")
        try:
            fields[field] = check(packed[field])
        except ValueError as error:
            raise DecodeError(1, f"field {field!r} is {error}, not {packed[field]!r:.60}") from None
    return fields
