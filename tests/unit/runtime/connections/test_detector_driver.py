"""The driver of the failure detector: its probes, the datagrams it accepts, and the sessions it ends."""

from __future__ import annotations

import itertools
import logging
from random import Random

import pytest

from zmqcluster import telemetry
from zmqcluster.errors import DecodeError
from zmqcluster.network.protocol.failure_detector.detector_events import (
    Ack,
    Lost,
    PeerHung,
    PeerStalled,
    Ping,
    PingRequest,
    Probe,
)
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import HIDDEN, NodeDescription
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.wire.frames import Kind, LostFrame, decode_gossip
from zmqcluster.network.wire.udp_probe import UdpProbe, decode_udp_probe, encode_udp_probe
from zmqcluster.runtime.connections.detector_driver import DetectorDriver

A, B, C, D = (f"{name}@10.0.0.{number}:7100" for number, name in enumerate("abcd", 1))
TIMING = Timing.local()
T = TIMING.silence_ms
EPOCHS = {B: 0xB, C: 0xC, D: 0xD}
ENDPOINT, GOSSIP = "tcp://10.0.0.2:7100", "tcp://10.0.0.2:17100"


class RecordingNode:
    """A detector driver of node A, and records of its calls."""

    def __init__(self) -> None:
        self.probes: list[tuple[str, Probe]] = []
        self.published: list[bytes] = []
        self.datagrams: list[tuple[str, bytes]] = []
        self.ended: list[tuple[str, str]] = []
        self.received = dict.fromkeys(EPOCHS, 0)
        self.detector = DetectorDriver(
            A,
            1,
            TIMING,
            random=Random(1),
            sessions=self,
            publish=self.published.append,
            send_udp_probe=lambda endpoint, datagram: self.datagrams.append((endpoint, datagram)),
            end_session=self.end_session,
        )
        self.detector.on_tick(0)

    def send_probe(self, peer: str, probe: Probe) -> None:
        self.probes.append((peer, probe))

    def received_bytes(self, peer: str) -> int:
        return self.received[peer]

    def unacknowledged(self) -> dict[str, int]:
        return {}

    def now_ms(self) -> int:
        return 0

    def epoch_of(self, peer: str) -> int | None:
        return EPOCHS[peer]

    def end_session(self, peer: str, reason: str) -> None:
        self.ended.append((peer, reason))
        self.detector.on_down(peer, reason, 0)

    def up(self, *peers: str, capabilities: tuple[str, ...] = ()) -> RecordingNode:
        for peer in peers:
            description = NodeDescription(
                peer, 7, "", capabilities=capabilities, endpoints=(ENDPOINT,), gossip=(GOSSIP,)
            )
            self.detector.on_up(peer, description, 0)
        return self

    def heartbeat(self, peer: str, number: int, now_ms: int) -> None:
        self.detector.perform(self.detector.core.on_heartbeat(peer, number, 0, now_ms))

    def tick_to(self, last_ms: int, *beating: str, first_ms: int = TIMING.tick_ms) -> None:
        for now_ms in range(first_ms, last_ms + 1, TIMING.tick_ms):
            for peer in beating:
                self.heartbeat(peer, now_ms, now_ms)
            self.detector.on_tick(now_ms)


def test_silent_peer_then_its_session_ends_and_lost_goes_to_helpers_and_gossip() -> None:
    node = RecordingNode().up(B, C)
    node.tick_to(2 * T, C)
    assert node.ended == [(B, nodedown_reasons.SILENCE)]  # C was asked, and did not answer that it hears B
    assert (C, Lost(A, B, EPOCHS[B])) in node.probes
    assert {decode_gossip(frame) for frame in node.published} == {LostFrame(A, 1, EPOCHS[B], B)}
    assert len(node.published) == 2


def test_session_that_the_peer_may_still_have_then_lost_is_published_and_else_not() -> None:
    for reason, count in (
        (nodedown_reasons.CONNECTION_CLOSED, 2),
        (nodedown_reasons.LEFT, 0),
        (nodedown_reasons.DISCONNECT, 0),
    ):
        node = RecordingNode().up(B, C)
        node.detector.on_down(B, reason, 0)
        node.tick_to(200, C)
        assert len(node.published) == count, reason


def test_new_session_then_the_lost_of_the_old_one_is_not_published() -> None:
    node = RecordingNode().up(B, C)
    node.detector.on_down(B, nodedown_reasons.CONNECTION_CLOSED, 0)
    node.up(B)
    node.tick_to(200, B, C)
    assert node.published == []


def test_lost_of_the_current_session_then_it_ends_and_others_are_ignored() -> None:
    node = RecordingNode().up(B, C)
    node.detector.on_lost(LostFrame(B, 7, EPOCHS[B] + 1, A))
    node.detector.on_lost(LostFrame(B, 7, EPOCHS[B], C))
    node.detector.on_lost(LostFrame(D, 7, EPOCHS[D], A))
    assert node.ended == []
    node.detector.on_lost(LostFrame(B, 7, EPOCHS[B], A))
    assert node.ended == [(B, nodedown_reasons.CONNECTION_CLOSED)]


def test_lost_in_a_session_then_forwarded_once_or_the_session_ends() -> None:
    node = RecordingNode().up(B, C)
    node.detector.on_probe(B, Lost(B, C, 99), 10)
    assert node.probes == [(C, Lost(B, C, 99))]
    node.detector.on_probe(C, Lost(B, D, 99), 10)  # forwarded by C already
    assert len(node.probes) == 1
    node.detector.on_probe(C, Lost(B, A, EPOCHS[B]), 10)
    assert node.ended == [(B, nodedown_reasons.CONNECTION_CLOSED)]


def test_suspect_is_pinged_and_visible_nodes_are_asked() -> None:
    """It is pinged once on its connection, and by UDP at each tick."""
    node = RecordingNode().up(B, C).up(D, capabilities=(HIDDEN,))
    node.tick_to(TIMING.suspect_ms + 4 * TIMING.tick_ms, C, D)
    assert [peer for peer, probe in node.probes if isinstance(probe, Ping)] == [B]
    assert [peer for peer, probe in node.probes if isinstance(probe, PingRequest)] == [C]
    assert [endpoint for endpoint, _ in node.datagrams] == [ENDPOINT] * 3
    assert {decode_udp_probe(datagram)[:3] for _, datagram in node.datagrams} == {(Kind.PING, 1, A)}


def test_udp_ack_then_the_peer_was_alive_at_the_time_of_the_ping() -> None:
    node = RecordingNode().up(B, C)
    node.tick_to(400, C)
    node.detector.on_datagram(encode_udp_probe(UdpProbe(Kind.ACK, 7, B, 350), EPOCHS[B]), ENDPOINT, 410)
    assert node.detector.state(B) == "up"
    node.tick_to(350 + TIMING.suspect_ms + TIMING.tick_ms, C, first_ms=425)
    assert node.detector.state(B) == "suspect"  # counted from the ping, not from the answer


@pytest.mark.parametrize("number", [0, 500])
def test_udp_ack_of_an_old_or_future_ping_then_ignored(number: int) -> None:
    node = RecordingNode().up(B)
    node.tick_to(400)
    node.detector.on_datagram(encode_udp_probe(UdpProbe(Kind.ACK, 7, B, number), EPOCHS[B]), ENDPOINT, 410)
    assert node.detector.state(B) == "suspect"


def test_udp_probe_without_the_epoch_then_not_answered_and_ignored() -> None:
    node = RecordingNode().up(B)
    node.tick_to(TIMING.suspect_ms + TIMING.tick_ms)
    node.datagrams.clear()
    for forged in (
        encode_udp_probe(UdpProbe(Kind.ACK, 7, B, 320), EPOCHS[B] + 1),
        encode_udp_probe(UdpProbe(Kind.PING, 7, B, 320), EPOCHS[B] + 1),
        encode_udp_probe(UdpProbe(Kind.PING, 7, C, 320), EPOCHS[C]),  # no session with C
    ):
        node.detector.on_datagram(forged, "tcp://6.6.6.6:6", 330)
    assert node.datagrams == [] and node.detector.state(B) == "suspect"
    with pytest.raises(DecodeError):
        node.detector.on_datagram(b"nonsense", "tcp://6.6.6.6:6", 330)


def test_udp_ping_then_answered_to_its_source_and_no_sign_of_life() -> None:
    """A PING may be a recorded one; only an ACK with the number of a new PING is fresh."""
    node = RecordingNode().up(B)
    node.tick_to(TIMING.suspect_ms + TIMING.tick_ms)
    node.datagrams.clear()
    node.detector.on_datagram(encode_udp_probe(UdpProbe(Kind.PING, 7, B, 5), EPOCHS[B]), "tcp://10.0.0.9:4", 330)
    ((endpoint, answer),) = node.datagrams
    assert endpoint == "tcp://10.0.0.9:4" and decode_udp_probe(answer) == UdpProbe(Kind.ACK, 1, A, 5)
    assert node.detector.state(B) == "suspect"


def test_datagrams_while_the_loop_is_blocked_then_only_pings_are_answered() -> None:
    node = RecordingNode().up(B)
    node.tick_to(TIMING.suspect_ms + TIMING.tick_ms)
    node.datagrams.clear()
    for kind in (Kind.PING, Kind.ACK):
        node.detector.on_datagram_threadsafe(encode_udp_probe(UdpProbe(kind, 7, B, 320), EPOCHS[B]), ENDPOINT)
    assert [decode_udp_probe(answer) for _, answer in node.datagrams] == [UdpProbe(Kind.ACK, 1, A, 320)]
    assert node.detector.state(B) == "suspect"


def test_only_udp_acks_for_unacked_ms_then_the_session_ends() -> None:
    node = RecordingNode().up(B)
    now_ms = 0
    while not node.ended and now_ms < 2 * TIMING.unacked_ms:
        now_ms += TIMING.tick_ms
        node.detector.on_tick(now_ms)
        for _, datagram in node.datagrams[-1:]:
            number = decode_udp_probe(datagram).number
            node.detector.on_datagram(encode_udp_probe(UdpProbe(Kind.ACK, 7, B, number), EPOCHS[B]), ENDPOINT, now_ms)
    assert TIMING.unacked_ms < now_ms <= TIMING.unacked_ms + 2 * T


def test_data_of_a_suspect_then_up() -> None:
    node = RecordingNode().up(B)
    node.tick_to(TIMING.suspect_ms + 2 * TIMING.tick_ms)
    assert node.detector.state(B) == "suspect"
    node.received[B] += 100
    node.detector.on_tick(TIMING.suspect_ms + 3 * TIMING.tick_ms)
    assert node.detector.state(B) == "up"


def test_ping_in_a_session_then_answered() -> None:
    node = RecordingNode().up(B)
    node.detector.on_probe(B, Ping(9), 10)
    assert node.probes == [(B, Ack(9))]


def test_session_without_heartbeats_then_the_gossip_port_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    node = RecordingNode().up(B, C)
    for now_ms in range(0, 20 * T, TIMING.tick_ms):
        node.detector.on_probe(B, Ack(0), now_ms)
        node.heartbeat(C, now_ms + 1, now_ms)
        node.detector.on_tick(now_ms)
    logged = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    advice = "does a firewall let that port through? A container must publish it under the same number"
    assert logged == [f"{A}: no heartbeats come from {B} at {GOSSIP}; {advice}"]
    assert node.ended == []


def test_suspicions_are_not_logged_after_the_warning_about_the_gossip_port(caplog: pytest.LogCaptureFixture) -> None:
    node = RecordingNode().up(B)
    with caplog.at_level(logging.INFO, "zmqcluster"):
        for now_ms in range(0, 20 * T, TIMING.tick_ms):
            node.received[B] += 1
            node.detector.on_tick(now_ms)
    assert "nothing from" in caplog.messages[0] and "no heartbeats come" in caplog.messages[-1]
    assert node.ended == []


def test_blocked_peer_is_logged_in_the_words_of_the_watchdog(caplog: pytest.LogCaptureFixture) -> None:
    detector = RecordingNode().up(B).detector
    with caplog.at_level(logging.INFO, "zmqcluster"):
        detector._on_stalled(PeerStalled(B, 300))
        detector._on_hung(PeerHung(B, 60_000))
    assert caplog.text.count(f"the event loop of {B} has been blocked for") == 2


def test_a_peer_that_stalls_often_is_logged_once_a_minute(caplog: pytest.LogCaptureFixture) -> None:
    node = RecordingNode().up(B, C)
    events = []
    numbers = itertools.count(1)

    def stall_and_resume(peer: str) -> None:
        for lag_ms in (300, 0):
            node.detector.perform(node.detector.core.on_heartbeat(peer, next(numbers), lag_ms, node.now_ms()))

    with caplog.at_level(logging.INFO, "zmqcluster"), pytest.MonkeyPatch.context() as patch:
        patch.setattr(telemetry, "emit", lambda event, **_: events.append(event))
        for peer in (B, B, C, B):
            stall_and_resume(peer)
        node.now_ms = lambda: 60_000
        stall_and_resume(B)
    endings = ("has been blocked for 300 ms", "has resumed")
    assert caplog.messages == [f"{A}: the event loop of {peer} {ending}" for peer in (B, C, B) for ending in endings]
    assert events == ["zmqcluster.node.stalled", "zmqcluster.node.resumed"] * 5


def test_a_logged_stall_is_forgotten_when_its_session_ends(caplog: pytest.LogCaptureFixture) -> None:
    node = RecordingNode().up(B)
    detector = node.detector
    with caplog.at_level(logging.INFO, "zmqcluster"):
        detector.perform(detector.core.on_heartbeat(B, 1, 300, 0))
        detector.on_down(B, nodedown_reasons.CONNECTION_CLOSED, 0)
        node.up(B)
        for number, lag_ms in ((2, 300), (3, 0)):
            detector.perform(detector.core.on_heartbeat(B, number, lag_ms, 0))
    assert caplog.messages == [f"{A}: the event loop of {B} has been blocked for 300 ms"]
