"""Writes the corpus: valid frames of each kind, for the fuzzer to change. ``python -m tests.fuzz.seeds``

Findings stay in the corpus as ``found-...`` and are not overwritten.
"""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import struct
import uuid
from random import Random
from typing import Any

import numpy

from tests.fuzz.array_targets import Frame, Model, Pair
from tests.fuzz.message_targets import READING, stamp
from tests.fuzz.targets import COOKIE, CORPUS, NOW_MS, OWN, PEER, with_parts
from tests.support.protocols import sessions
from zmqcluster.bus.values import encode_value
from zmqcluster.core import encode
from zmqcluster.ids import Pid, Ref
from zmqcluster.network.protocol.session.handshake import Goodbye, GoodbyeAck, Ready, Refused
from zmqcluster.network.transport.security.datagram_crypto import DatagramCrypto
from zmqcluster.network.transport.security.keyring import Keyring, derive_key
from zmqcluster.network.transport.security.login import TOKEN_USER, make_token
from zmqcluster.network.transport.security.mutual_auth import Prover, Verifier
from zmqcluster.network.wire.control_messages import encode_control
from zmqcluster.network.wire.frames import Kind, delta_frame, heartbeat_prefix
from zmqcluster.network.wire.udp_probe import UdpProbe, encode_udp_probe
from zmqcluster.runtime.broadcasts.protocol.notices import (
    LISTED,
    Confirmed,
    Departed,
    Discarding,
    Dropped,
    Greeting,
    Interest,
    Listening,
    Total,
)

PID, REF = Pid("a@10.0.0.1:7100", 17, 5), Ref("a@10.0.0.1:7100", 17, 9)

VALUES: dict[str, Any] = {
    "scalars": [None, True, False, 1.5, float("inf"), "", "zakāt", b"\0"],
    "numbers": [0, -1, 127, 128, -129, 2**16, -(2**31), 2**63],
    "big": [2**64, -(2**80), "x" * 300, b"y" * 300],
    "nested": {"a": [{"b": (1, 2, {3}, frozenset({4}))}], 5: {"c": {}}},
    "library": [datetime.datetime(2026, 1, 2, 3, 4, 5), decimal.Decimal("1.50"), uuid.UUID(int=7)],
    "arrays": [numpy.arange(6, dtype=">i2").reshape(2, 3), numpy.array(["ab"]), numpy.array([7], "M8[s]")],
    "structured": numpy.ones(2, numpy.dtype([("a", "u1"), ("b", [("c", "<f4", (2,))])], align=True)),
    "numpy_scalars": [numpy.float32(1.5), numpy.bool_(True), numpy.str_("a"), numpy.timedelta64(3, "ms")],
    "buffers": [bytearray(b"ab"), memoryview(b"cd")],
    "addresses": [PID, REF, ("name", "b@10.0.0.2:7100")],
}
ARRAYS: dict[str, Any] = {
    "grid": numpy.arange(6, dtype=">i2").reshape(2, 3),
    "empty": numpy.zeros((3, 0, 2)),
    "text": numpy.array(["ab", "é"]),
    "times": numpy.array([7], "M8[25ms]"),
    "structured": VALUES["structured"],
    "record": VALUES["structured"][0],
    "scalar": numpy.float32(1.5),
    "strings": [numpy.str_("a"), numpy.bytes_(b"b")],
    "buffers": VALUES["buffers"],
    "dataclass": Frame(bytearray(b"ab"), numpy.ones(2, "u1")),
    "tuple": Pair(b"ab", numpy.float64(2)),
    "model": Model(pixels=numpy.ones(1, "?")),
}
PATTERNS = {  # for the bytes from 128 on, see PIECES in broadcast_targets.py
    "overlapping": b"+a.*\n+*.b\n+a.>\n+>\n+a.b\na.b\n-a.*\na.b\n-a.>\na.b.c\na",
    "literal": b"+*.*\n+*.>\n+*\n*.>\n>\na.*\n.\n\na..b",
    "nested": b"+a\n+a.b\n+a.b.*\n+a.b\n-a.b\na.b.c\na.b\n-a.b.*\na",
    "malformed": b"+\n+a.\n+a..b\n+>.a\n+a*\n-**\n-a\na",
    "unicode": b"+\x90.*\n+\x92.\x93\n+\x97.>\n\x90.\x94\n\x91.a\na.b\n\x97.\x99",
    "deep": b"+a\x9d\n+*\x9e\n+\x9c.>\na\x9d\n\x9c.a\n-*\x9e",
}


def choices(count: int) -> dict[str, bytes]:
    """Return inputs for a target that reads them as choices, where any bytes are valid."""
    return {f"choices-{number}": Random(number).randbytes(64) for number in range(count)}


def control_frames() -> dict[str, bytes]:
    offers = [sessions.hello(), sessions.welcome()]
    others = [Ready(sessions.B, 7), Refused(7, "cluster", "no"), Goodbye(7), GoodbyeAck(7)]
    seeds = {type(message).__name__.lower(): with_parts(encode_control(message)) for message in offers + others}
    seeds["session"] = with_parts(*(encode_control(message) for message in offers + others))
    return seeds


def mutual_auth_frames() -> dict[str, bytes]:
    """Return valid frames of another connection than the fuzzer's."""
    prover, verifier = Prover(derive_key(COOKIE), OWN), Verifier(Keyring(COOKIE), PEER)
    ask = prover.ask()
    challenge = verifier.on_frame(b"another source", ask)
    assert challenge
    proof = prover.on_reply(challenge)
    assert proof
    proved = verifier.on_frame(b"another source", proof)
    assert proved
    return {"dialler": with_parts(ask, proof), "acceptor": with_parts(challenge, proved)}


def datagrams() -> dict[str, bytes]:
    crypto = DatagramCrypto(Keyring(COOKIE), lambda: NOW_MS)
    udp_probe = UdpProbe(Kind.PING, OWN.incarnation, OWN.name, 12)
    return {
        "sealed": crypto.seal(b"genuine"),
        "old": DatagramCrypto(Keyring(COOKIE), lambda: NOW_MS - 10**9).seal(b"genuine"),
        "foreign": DatagramCrypto(Keyring("another"), lambda: NOW_MS).seal(b"forged"),
        "udp_probe": encode_udp_probe(udp_probe, 77),
        "beat": heartbeat_prefix(OWN.name, OWN.incarnation) + bytes(12),
        "delta": delta_frame(OWN.name, OWN.incarnation, "topic", encode([1, 2])),
    }


def zap_requests() -> dict[str, bytes]:
    head = (b"1.0", b"1", b"zmqcluster links", b"127.0.0.1", b"")
    old = make_token(derive_key(COOKIE), b"zmqcluster links", NOW_MS - 10**9, bytes(16))
    foreign = make_token(derive_key("another"), b"zmqcluster links", NOW_MS, bytes(16))
    return {
        "old": with_parts(*head, b"PLAIN", TOKEN_USER, old),
        "foreign": with_parts(*head, b"PLAIN", TOKEN_USER, foreign),
        "curve": with_parts(*head, b"CURVE", bytes(32)),
        "null": with_parts(*head, b"NULL"),
    }


def data_frames() -> dict[str, bytes]:
    """Return data frames from their sequence number on, with one envelope each."""

    def one(sequence: int, *envelopes: bytes) -> bytes:
        head = struct.pack(">QQQ", sequence, 0, 0)
        return head + b"".join(struct.pack(">I", len(each)) + each for each in envelopes)

    by_name = encode("listener")
    kinds = {kind: bytes((kind, 1)) + encode([1, "x"]) for kind in range(1, 16)}
    named = {kind + 64: bytes((kind | 64,)) + by_name + b"\x05" + encode([1]) for kind in range(1, 16)}
    seeds = {f"kind-{kind}": with_parts(one(1, envelope)) for kind, envelope in (kinds | named).items()}
    seeds["several"] = with_parts(*(one(number, kinds[1], named[65]) for number in range(1, 5)))
    broadcasts = {
        "broadcast": encode(("scope", "a.b", None)) + encode([1, "x"]),
        "broadcast-array": encode(("scope", encode(1), PID)) + encode(ARRAYS["grid"]),
        "broadcast-listening": encode(Listening()),
        "broadcast-dropped": encode(Dropped("scope", "a.b", 3)),
        "broadcast-total": encode(Total("scope", 3, 0)),
        "broadcast-greeting": encode(Greeting(5, ("scope",), ("web@10.0.0.3",), False)),
        "broadcast-departed": encode(Departed("c@10.0.0.3:7100", 7, ("scope",), 900, 5, True)),
        "broadcast-interest": encode(Interest("scope", LISTED, (("a.*", True, False),), (("a.b", False, True),))),
        "broadcast-confirmed": encode(Confirmed("scope", ((("a.*", True, False), 5), (None, 0)))),
        "broadcast-discarding": encode(Discarding()),
        "broadcast-first": encode(0) + encode(("scope", "a.b", None)) + encode(1),
        "broadcast-stamp": encode(0) + stamp(7, NOW_MS) + encode(("scope", "a.b", None)) + encode(1),
        "broadcast-first-dropped": encode(70_000) + encode(Dropped("scope", None, 3)),
    }
    seeds |= {name: with_parts(one(1, b"\x11" + content)) for name, content in broadcasts.items()}
    seeds["pressure"] = with_parts(one(1, b"\x18" + by_name + b"\x02\x64"))
    seeds["acknowledgement"] = with_parts(one(0))
    return seeds


def broadcast_envelopes() -> dict[str, bytes]:
    def broadcast(topic: object, *address: int) -> bytes:
        return encode(("scope", topic, None, *address)) + encode([1, "x"])

    whole, plain, notice = stamp(7, NOW_MS), broadcast("a.b"), encode(Total("scope", 3, 0))
    return {
        "stamps": with_parts(whole + plain, plain, stamp(2**64 - 1, 0) + plain),
        "cut-off": with_parts(whole[:1], whole[:-1], whole, whole[:9] + plain),
        "doubled": with_parts(whole + whole + plain, whole + encode(0) + whole + plain),
        "notices": with_parts(whole + notice, notice, encode(0) + whole + notice),
        "uptimes": with_parts(encode(0) + whole + plain, encode(70_000) + whole + plain, whole + encode(0) + plain),
        "addressed": with_parts(*(whole + broadcast("a.b", address) for address in (0, 1, 2, 1))),
        "similar": with_parts(*(broadcast(topic) for topic in ("a.b", "a.c", b"a.b", "a.b", "a.bb"))),
        "long": with_parts(*(broadcast("x" * length) for length in (115, 116, 115, 300))),
    }


def records() -> dict[str, bytes]:
    changes: dict[str, dict[str, Any]] = {
        "fitting": {},
        "long": {"sensor": "é" * 200, "count": 2**70, "remark": "x"},
        "converted": {"celsius": 21, "raw": bytearray(b"ab")},
        "misfit": {"count": True, "remark": [1]},
        "nested": {"remark": READING},
    }
    seeds = {name: encode_value(dataclasses.replace(READING, **fields)) for name, fields in changes.items()}
    return seeds | {"dict": encode_value(vars(READING)), "other-class": encode_value(Pair(b"ab", 2.0))}


def gateway_messages() -> dict[str, bytes]:
    return {
        "json": with_parts(b"a.b", rb'{"a":[1,-2.5e30,null,true,"\ud83d\ude00"]}'),
        "msgpack": with_parts(b"a.b.c", encode({"a": [1, 2.5, None, b"x", {"b": 2**40}]})),
        "extension": with_parts(b"a.b", encode([(1,), PID])),
        "request": with_parts(b"7", b"", b"a.b", b"[[[]]]"),
        "prefix": with_parts("a..é.".encode()),
        "spaced": with_parts(b'a.b {"a.*": [1, 2]}'),
        "spaced_request": with_parts(b"7", b"", b"a..c [1]"),
        "bare": with_parts(b"", b'{"a":1}'),
    }


def main() -> None:
    corpus = {
        "decoder": {name: encode(value) for name, value in VALUES.items()},
        "array_bytes": {name: encode(value) for name, value in ARRAYS.items()},
        "array_structure": choices(24),
        "control": control_frames(),
        "mutual_auth": mutual_auth_frames(),
        "datagram": datagrams(),
        "zap": zap_requests(),
        "gateway": gateway_messages(),
        "data_frame": data_frames(),
        "patterns": PATTERNS,
        "broadcasts": choices(32),
        "heads": broadcast_envelopes(),
        "record": records(),
    }
    for target, seeds in corpus.items():
        folder = CORPUS / target
        folder.mkdir(parents=True, exist_ok=True)
        for name, content in seeds.items():
            (folder / name).write_bytes(content)


if __name__ == "__main__":
    main()
