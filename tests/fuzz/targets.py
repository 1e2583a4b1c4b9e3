"""Fuzz targets: functions that read bytes from other nodes. A target returns, or raises a finding.

decoder          a value                     the compiled decoder and the reference return the same, and a round trip
                                             does not change it
array_bytes      arrays and buffers          likewise, and they need little memory
array_structure  a dtype, shape and items    likewise, also as the field of a class
control          control frames              decoded, and given to a session in each state
mutual_auth      mutual authentication       given to both ends of an unencrypted connection
datagram         a datagram, a gossip frame  decoded, and verified
zap              a ZAP request               given to the ZAP handler
data_frame       data frames                 given to the core in a session that is up
patterns         patterns and topics         a subscriber gets what a naive matcher says, from its node and a peer
broadcasts       heads, notices, profiles    given to a whole node, which goes on working
heads            stamps and heads            a session that has cached heads reads them as a new one does
record           a payload of a dataclass    a decoder gives the same after it has learned the record as before
gateway          frames of a plain socket    refused, or plain values within the pattern of the endpoint
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from tests.fuzz.array_targets import array_bytes, array_structure
from tests.fuzz.broadcast_targets import broadcasts, patterns
from tests.fuzz.gateway_target import check_frames
from tests.fuzz.message_targets import check_envelopes, record
from tests.reference import decoder as reference
from tests.support.native.scheduler_network import SchedulerNetwork
from tests.support.protocols import sessions
from zmqcluster.core import BroadcastSource, Receivers, Route, Routes, decode, encode
from zmqcluster.errors import DatagramRefused, DecodeError
from zmqcluster.network.transport.security.datagram_crypto import DatagramCrypto
from zmqcluster.network.transport.security.keyring import Keyring, derive_key
from zmqcluster.network.transport.security.login import TokenVerifier, key_refusal, token_refusal
from zmqcluster.network.transport.security.mutual_auth import Identity, Prover, Verifier
from zmqcluster.network.wire.control_messages import decode_control, encode_control
from zmqcluster.network.wire.frames import decode_gossip
from zmqcluster.network.wire.udp_probe import decode_udp_probe, is_authentic

CORPUS = Path(__file__).parent / "corpus"
COOKIE = "of the fuzzer"
NOW_MS = 1_700_000_000_000
KEYRING = Keyring(COOKIE)
OWN, PEER = Identity("a@10.0.0.1:7100", 17), Identity("b@10.0.0.2:7100", 18)
STATES = (sessions.session, sessions.hello_sent, sessions.welcome_sent, sessions.up)
NETWORK = SchedulerNetwork("a", "b")


def with_parts(*parts: bytes) -> bytes:
    """Several frames as one input."""
    return b"".join(len(part).to_bytes(2, "big") + part for part in parts)


def split_parts(content: bytes) -> list[bytes]:
    """The frames of an input; the last one may be truncated."""
    parts = []
    while len(content) >= 2:
        end = 2 + int.from_bytes(content[:2], "big")
        parts.append(content[2:end])
        content = content[end:]
    return parts


def decoder(content: bytes) -> None:
    core, expected = _outcome(decode, content), _outcome(reference.decode, content)
    assert core == expected, f"compiled {core}, reference {expected}"
    if core[0] == "value":
        value = decode(content)
        assert repr(decode(encode(value))) == repr(value)


def _outcome(read: Callable[[bytes], object], content: bytes) -> tuple[str, str]:
    try:
        return "value", repr(read(content))  # nan is not equal to itself
    except DecodeError as error:
        return "error", str(error)


def control(content: bytes) -> None:
    live = [make() for make in STATES]
    for frame in split_parts(content):
        try:
            message = decode_control(frame)
        except DecodeError:
            continue
        assert decode_control(encode_control(message)) == message
        for session in live:
            for action in session.on(message, 10, sessions.FROM_B):
                if sent := getattr(action, "message", None):
                    encode_control(sent)
    for session in live:
        session.on_tick(10**9)


def mutual_auth(content: bytes) -> None:
    verifier, prover = Verifier(KEYRING, PEER), Prover(derive_key(COOKIE), OWN)
    for frame in split_parts(content):
        answer = verifier.on_frame(b"source", frame)
        assert answer is None or len(answer) < 512
        prover.on_reply(frame)
    assert verifier.identity(b"source") is None, "a peer without the cookie is authenticated"
    assert not prover.is_done, "a peer without the cookie is authenticated"


def datagram(content: bytes) -> None:
    for read in (decode_udp_probe, decode_gossip):
        with contextlib.suppress(DecodeError):
            read(content)
    assert not is_authentic(content, 123_456_789)
    try:
        opened = DatagramCrypto(KEYRING, lambda: NOW_MS).open(content)
    except DatagramRefused:
        return
    assert opened == b"genuine", "a datagram was sealed without the cookie"


def zap(content: bytes) -> None:
    request = split_parts(content)
    keys = frozenset((bytes(32),))
    refusal = token_refusal(request, TokenVerifier(KEYRING, lambda: NOW_MS))
    assert refusal is not None, "a peer without the cookie is admitted"
    if key_refusal(request, keys) is None:
        assert request[-1] == bytes(32)


def gateway(content: bytes) -> None:
    check_frames(split_parts(content))


def heads(content: bytes) -> None:
    check_envelopes(split_parts(content))


def data_frame(content: bytes) -> None:
    """Give the core frames of a peer. They may end the session, and then a new one is set up."""
    if NETWORK["a"].connection_to("b") is None:
        NETWORK.connect("a", "b")
        NETWORK["a"].spawn(_listen(), name="listener")
        NETWORK["a"].routes["scope"] = EveryKey(NETWORK["a"], "scope")
        NETWORK.connection("a", "b").receive_broadcasts_with(SilentSource())
    live = NETWORK.connection("a", "b")
    head = b"\x01" + live.epoch.to_bytes(8, "big")
    NETWORK.deliver("b", "a", [head + frame for frame in split_parts(content)])
    NETWORK.loop.call_later(0.001, NETWORK.loop.stop)
    NETWORK.loop.run_forever()
    broken = NETWORK.hooks["a"].named("on_connection_broken")
    NETWORK.hooks["a"].calls.clear()
    NETWORK.wires["a", "b"].frames.clear()
    assert NETWORK.problems == []
    if broken:
        NETWORK.cut("a", "b")
        NETWORK.turn()


class EveryKey(Routes):
    """Routes in which each key has receivers, so that the core decodes the message of a broadcast."""

    def add_route(self, key: Any) -> Route:
        return Route(key)

    def find_sinks(self, key: Any) -> tuple[()]:
        return ()

    def find_receivers(self, key: Any) -> tuple[Receivers, ...]:
        return (Receivers("fuzz", [], True, None),)


class SilentSource(BroadcastSource):
    """Ignores what the core reports. The target ``broadcasts`` has the real class."""

    def _ignore(self, *_: Any) -> None:
        """Do nothing."""

    on_notice = on_heard = on_undecodable = on_undecodable_head = _ignore


async def _listen() -> Any:
    """Receive the messages."""


TARGETS: Mapping[str, Callable[[bytes], None]] = {
    "decoder": decoder,
    "array_bytes": array_bytes,
    "array_structure": array_structure,
    "control": control,
    "mutual_auth": mutual_auth,
    "datagram": datagram,
    "zap": zap,
    "gateway": gateway,
    "data_frame": data_frame,
    "patterns": patterns,
    "broadcasts": broadcasts,
    "heads": heads,
    "record": record,
}
