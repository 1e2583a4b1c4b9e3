"""Failure detector: silence, suspicion, helpers, stalls, and pauses of the node itself."""

from collections.abc import Callable, Sequence
from typing import Any

from zmqcluster.network.protocol.effects import Core, Effect, Emit, Send
from zmqcluster.network.protocol.failure_detector.detector import FailureDetector
from zmqcluster.network.protocol.failure_detector.detector_events import (
    Ack,
    Alive,
    DetectorLimits,
    PeerHung,
    PeerRefuted,
    PeerResumed,
    PeerSilent,
    PeerStalled,
    PeerSuspected,
    Ping,
    PingRequest,
    Suspect,
)

LIMITS = DetectorLimits(
    all_to_all_max=20,
    beat_ms=100,
    tick_ms=25,
    stalled_ms=100,
    hung_ms=10_000,
    suspect_ms=300,
    silence_ms=600,
    unreachable_ms=900,
    unacked_ms=6_000,
    helpers_max=3,
)
SUSPECT_MS, SILENCE_MS, UNREACHABLE_MS, TICK_MS = 300, 600, 900, 25
B, C, D = "b@10.0.0.2:7100", "c@10.0.0.3:7100", "d@10.0.0.4:7100"


def first(names: Sequence[str], count: int) -> list[str]:
    return list(names[:count])


def watching(*peers: str) -> FailureDetector:
    """Return a detector that has watched the peers since its tick at 0."""
    detector = FailureDetector(LIMITS, first)
    detector.on_tick(0)
    for peer in peers or (B,):
        detector.on_node_up(peer, 0)
    return detector


def tick_to(detector: FailureDetector, last_ms: int, first_ms: int = TICK_MS) -> list[Effect]:
    """Tick on time up to ``last_ms``; return all effects."""
    return [effect for now_ms in range(first_ms, last_ms + 1, TICK_MS) for effect in detector.on_tick(now_ms)]


def events(effects: list[Effect]) -> list[Any]:
    return [effect.event for effect in effects if isinstance(effect, Emit)]


def sent(effects: list[Effect]) -> list[tuple[str, object]]:
    return [(effect.peer, effect.message) for effect in effects if isinstance(effect, Send)]


def test_detector_is_a_core() -> None:
    core: Core = watching()
    assert core.deadline_ms() == TICK_MS


# --- one peer, no helpers


def test_silence_then_suspected_once_then_down_once_and_no_longer_watched() -> None:
    detector = watching()
    assert events(tick_to(detector, SUSPECT_MS)) == []
    effects = tick_to(detector, SILENCE_MS, SUSPECT_MS + TICK_MS)
    assert events(effects) == [PeerSuspected(B, SUSPECT_MS + TICK_MS, ())]
    assert detector.state(B) == "suspect"
    assert events(tick_to(detector, 3 * SILENCE_MS, SILENCE_MS + TICK_MS)) == [PeerSilent(B, SILENCE_MS + TICK_MS)]
    assert detector.state(B) == "down"
    assert detector.on_heartbeat(B, 9, 0, 3 * SILENCE_MS) == []


def test_suspected_then_pinged_once_per_heartbeat_interval() -> None:
    effects = tick_to(watching(), SILENCE_MS)
    assert [message for _, message in sent(effects)] == [Ping(325), Ping(425), Ping(525)]


def test_any_sign_of_life_of_a_suspect_then_refuted_and_up() -> None:
    signs: list[Callable[[FailureDetector], list[Effect]]] = [
        lambda detector: detector.on_message(B, Ack(325), 410),
        lambda detector: detector.on_message(B, Ping(7), 410),
        lambda detector: detector.on_message(B, PingRequest(C, 0, 5), 410),
        lambda detector: detector.on_heartbeat(B, 1, 0, 410),
        lambda detector: detector.on_data(B, 410),
    ]
    for number, sign in enumerate(signs):
        detector = watching()
        tick_to(detector, 400)
        assert events(sign(detector)) == [PeerRefuted(B)], number
        assert detector.state(B) == "up"
        assert events(tick_to(detector, 410 + SUSPECT_MS, 425)) == []


def test_heartbeats_then_silence_is_counted_from_the_last() -> None:
    detector = watching()
    tick_to(detector, 250)
    detector.on_heartbeat(B, 1, 0, 250)
    assert PeerSilent not in map(type, events(tick_to(detector, 250 + SILENCE_MS, 275)))
    assert PeerSilent in map(type, events(tick_to(detector, 275 + SILENCE_MS, 275 + SILENCE_MS)))


def test_heartbeat_that_arrives_after_a_later_one_then_ignored() -> None:
    detector = watching()
    detector.on_heartbeat(B, 5, 0, 10)
    assert detector.on_heartbeat(B, 4, 5_000, 20) == []
    assert detector.state(B) == "up"


def test_message_of_a_node_without_a_session_then_ignored() -> None:
    for message in (Ping(1), PingRequest(B, 0, 1), Alive(B, 0, 1), Suspect(B, 0, 1), Ack(1)):
        assert watching().on_message(C, message, 10) == []
    assert watching().on_heartbeat(C, 1, 5_000, 10) == []
    assert watching().on_data(C, 10) == []


# --- stalled


def test_lag_then_stalled_and_resumed_alternate() -> None:
    detector = watching()
    lags = [0, 100, 101, 900, 3, 0, 500]
    effects = [
        effect for number, lag_ms in enumerate(lags, 1) for effect in detector.on_heartbeat(B, number, lag_ms, 1)
    ]
    assert effects == [Emit(PeerStalled(B, 101)), Emit(PeerResumed(B)), Emit(PeerStalled(B, 500))]
    assert detector.state(B) == "stalled"


def test_stalled_peer_then_not_silent_while_its_heartbeats_come() -> None:
    detector = watching()
    for number in range(1, 50):
        detector.on_heartbeat(B, number, number * 100, number * 100)
        assert PeerSilent not in map(type, events(tick_to(detector, number * 100, number * 100 - 75)))


def heartbeats(detector: FailureDetector, numbers: range, turned: int) -> list[Any]:
    """Handle heartbeats of B, whose loop turned last just before the heartbeat ``turned``; return the events."""
    return events(
        [
            effect
            for number in numbers
            for effect in detector.on_heartbeat(B, number, (number - turned) * 100 + 50, number * 100)
        ]
    )


def test_loop_that_does_not_turn_for_hung_ms_then_down_once() -> None:
    detector = watching()
    assert heartbeats(detector, range(1, 103), turned=1) == [PeerStalled(B, 150)]
    assert heartbeats(detector, range(103, 200), turned=1) == [PeerHung(B, 10_250)]
    assert detector.state(B) == "down"


def test_two_stalls_around_a_lost_heartbeat_are_not_added_up() -> None:
    detector = watching()
    assert heartbeats(detector, range(1, 90), turned=0) == [PeerStalled(B, 150)]
    assert heartbeats(detector, range(91, 180), turned=90) == []
    assert detector.state(B) == "stalled"


def test_process_that_was_paused_for_minutes_then_not_hung() -> None:
    """As after a host slept: each of its processes reports a lag as long as that."""
    detector = watching()
    for number, lag_ms in ((1, 0), (2, 150), (3, 600_000), (4, 600_100)):
        detector.on_heartbeat(B, number, lag_ms, number * 100)
    assert detector.state(B) == "stalled"
    assert events(detector.on_heartbeat(B, 5, 0, 500)) == [PeerResumed(B)]


# --- several peers


def test_suspected_then_reliable_helpers_are_asked_with_the_last_known_heartbeat() -> None:
    detector = watching(B, C, D)
    detector.on_node_up("e@h", 0, can_help=False)  # a hidden node
    for number, peer in ((7, B), (1, C), (1, D)):
        detector.on_heartbeat(peer, number, 0, 0)
    for now_ms in range(TICK_MS, SUSPECT_MS + 1, TICK_MS):
        detector.on_tick(now_ms)
        detector.on_heartbeat(C, 1 + now_ms, 500 if now_ms > 250 else 0, now_ms)  # stalls at the end
        detector.on_heartbeat(D, 1 + now_ms, 0, now_ms)
        detector.on_data("e@h", now_ms)
    effects = detector.on_tick(SUSPECT_MS + TICK_MS)
    assert sent(effects) == [(B, Ping(325)), (D, PingRequest(B, 0, 7))]
    assert events(effects) == [PeerSuspected(B, 325, (D,))]


def with_heartbeats(detector: FailureDetector, until_ms: int, *peers: str, from_ms: int = TICK_MS) -> list[Effect]:
    """Tick on time, with a heartbeat of ``peers`` before each tick; return all effects."""
    effects: list[Effect] = []
    for now_ms in range(from_ms, until_ms + 1, TICK_MS):
        for peer in peers:
            effects += detector.on_heartbeat(peer, now_ms, 0, now_ms)
        effects += detector.on_tick(now_ms)
    return effects


def down_ms(detector: FailureDetector, *peers: str, from_ms: int) -> int:
    """Return when B is declared down, while heartbeats of ``peers`` come."""
    for now_ms in range(from_ms, 10_000, TICK_MS):
        if any(
            isinstance(event, PeerSilent) for event in events(with_heartbeats(detector, now_ms, *peers, from_ms=now_ms))
        ):
            return now_ms
    raise AssertionError("B is not down")


def test_helpers_that_do_not_answer_then_down_later_the_fewer_confirm() -> None:
    at_ms = []
    for answers in ((), (C,), (C, D)):
        detector = watching(B, C, D)
        with_heartbeats(detector, 400, C, D)
        for helper in answers:
            detector.on_message(helper, Suspect(B, 0, 0), 410)
        at_ms.append(down_ms(detector, C, D, from_ms=425))
    assert at_ms == [UNREACHABLE_MS + TICK_MS, 725, SILENCE_MS + TICK_MS]


def test_helper_that_hears_the_peer_then_down_after_unreachable_ms() -> None:
    detector = watching(B, C, D)
    with_heartbeats(detector, 400, C, D)
    detector.on_message(D, Suspect(B, 0, 0), 410)
    effects: list[Effect] = []
    for now_ms in range(425, 1_000, TICK_MS):
        effects += detector.on_message(C, Alive(B, 0, now_ms), now_ms)
        effects += with_heartbeats(detector, now_ms, C, D, from_ms=now_ms)
    silent = [event for event in events(effects) if isinstance(event, PeerSilent)]
    assert silent == [PeerSilent(B, UNREACHABLE_MS + TICK_MS, (C, D), (C,))]


def test_helper_that_heard_no_new_heartbeat_then_its_answer_has_no_effect() -> None:
    detector = watching(B, C)
    detector.on_heartbeat(B, 57, 0, 0)
    with_heartbeats(detector, 400, C)
    detector.on_message(C, Alive(B, 0, 57), 410)
    detector.on_message(C, Alive(B, 1, 58), 410)  # another incarnation
    detector.on_message(C, Suspect(B, 0, 57), 410)
    assert down_ms(detector, C, from_ms=425) == SILENCE_MS + TICK_MS


def test_helper_whose_answer_is_old_then_it_no_longer_counts() -> None:
    detector = watching(B, C)
    with_heartbeats(detector, 325, C)
    detector.on_message(C, Alive(B, 0, 1), 330)
    detector.on_message(C, Suspect(B, 0, 1), 590)  # it has died since
    assert down_ms(detector, C, from_ms=350) == SILENCE_MS + TICK_MS


def test_cut_off_from_all_then_all_are_down_after_silence_ms() -> None:
    """The other nodes are suspected too, so their answers do not count. They go down in the order of their sessions."""
    detector = watching(D, B, C)
    silent = [event for event in events(tick_to(detector, 700)) if isinstance(event, PeerSilent)]
    assert [(event.peer, event.silent_ms) for event in silent] == [(D, 625), (B, 625), (C, 625)]


def test_answer_of_a_node_that_was_not_asked_then_no_effect() -> None:
    detector = watching(B, C)
    with_heartbeats(detector, 400, C)
    detector.on_node_up(D, 400)
    for now_ms in range(425, 600, TICK_MS):
        detector.on_message(D, Alive(B, 0, now_ms), now_ms)
        detector.on_message(C, Suspect(B, 0, 0), now_ms)
        with_heartbeats(detector, now_ms, C, D, from_ms=now_ms)
    assert down_ms(detector, C, D, from_ms=600) == SILENCE_MS + TICK_MS


# --- this node as a helper


def test_ping_request_then_answered_at_once_or_with_the_next_heartbeat() -> None:
    detector = watching(B, C)
    detector.on_heartbeat(C, 58, 0, 10)
    assert sent(detector.on_message(B, PingRequest(C, 0, 57), 20)) == [(B, Alive(C, 0, 58))]
    assert sent(detector.on_message(B, PingRequest(C, 0, 58), 20)) == []
    assert sent(detector.on_heartbeat(C, 59, 0, 30)) == [(B, Alive(C, 0, 59))]
    assert sent(detector.on_heartbeat(C, 60, 0, 40)) == []  # a request is answered once


def test_ping_request_about_a_silent_peer_then_confirmed_when_it_is_suspected() -> None:
    detector = watching(B, C)
    detector.on_message(B, PingRequest(C, 0, 0), 20)
    effects = with_heartbeats(detector, SUSPECT_MS + TICK_MS, B)
    assert (B, Suspect(C, 0, 0)) in sent(effects)
    assert sent(detector.on_message(B, PingRequest(C, 0, 0), 330)) == [(B, Suspect(C, 0, 0))]


def test_ping_request_about_an_unknown_node_or_incarnation_then_confirmed() -> None:
    detector = watching(B, C)
    assert sent(detector.on_message(B, PingRequest(D, 0, 3), 20)) == [(B, Suspect(D, 0, 3))]
    assert sent(detector.on_message(B, PingRequest(C, 99, 3), 20)) == [(B, Suspect(C, 99, 3))]


def test_ping_request_when_the_session_with_the_target_ends_then_confirmed() -> None:
    detector = watching(B, C)
    detector.on_message(B, PingRequest(C, 0, 0), 20)
    assert sent(detector.on_node_down(C, 30)) == [(B, Suspect(C, 0, 0))]


def test_ping_request_when_the_requester_is_down_then_no_answer() -> None:
    detector = watching(B, C)
    detector.on_message(B, PingRequest(C, 0, 0), 20)
    detector.on_node_down(B, 30)
    assert sent(detector.on_heartbeat(C, 1, 0, 40)) == []


# --- pauses of this node


def test_own_pause_then_no_peer_is_suspected_for_it_and_timeouts_are_longer() -> None:
    detector = watching()
    tick_to(detector, 100)
    pause_end_ms = 100 + 10 * SILENCE_MS
    assert detector.on_tick(pause_end_ms) == []
    assert detector.health.score == 7
    assert events(tick_to(detector, pause_end_ms + SUSPECT_MS, pause_end_ms + TICK_MS)) == []
    later = tick_to(detector, pause_end_ms + 2 * SILENCE_MS, pause_end_ms + SUSPECT_MS + TICK_MS)
    assert PeerSuspected in map(type, events(later)) and detector.health.score == 0


def test_own_pause_then_no_suspicion_is_confirmed_until_the_health_is_good() -> None:
    detector = watching(B, C)
    detector.on_tick(TICK_MS)
    detector.on_tick(TICK_MS + 200)
    assert detector.health.score == 1
    assert sent(detector.on_message(B, PingRequest(D, 0, 3), 230)) == []
    for now_ms in range(250, 250 + SILENCE_MS + 1, TICK_MS):
        detector.on_data(B, now_ms)
        detector.on_data(C, now_ms)
        detector.on_tick(now_ms)
    assert detector.health.score == 0
    assert sent(detector.on_message(B, PingRequest(D, 0, 3), 900)) == [(B, Suspect(D, 0, 3))]


def test_heartbeat_read_before_a_late_tick_then_silence_is_counted_from_it() -> None:
    detector = watching()
    detector.on_tick(TICK_MS)
    detector.on_heartbeat(B, 1, 0, 5_000)
    detector.on_tick(5_000)
    health = detector.health.multiplier
    late = tick_to(detector, 5_000 + SUSPECT_MS * health + TICK_MS, 5_000 + TICK_MS)
    assert PeerSuspected in map(type, events(late))


def test_tick_that_is_a_little_late_then_the_timeout_is_not_longer() -> None:
    detector = watching()
    now_ms = 0
    while now_ms <= SILENCE_MS:
        now_ms += 2 * TICK_MS
        effects = detector.on_tick(now_ms)
    assert events(effects) == [PeerSilent(B, now_ms)]


def test_peer_down_then_no_longer_watched_and_a_new_session_starts_afresh() -> None:
    detector = watching()
    detector.on_heartbeat(B, 50, 900, 10)
    detector.on_node_down(B, 20)
    assert tick_to(detector, 2 * SILENCE_MS) == [] and detector.state(B) == "down"
    detector.on_node_up(B, 2 * SILENCE_MS)
    assert detector.on_heartbeat(B, 1, 900, 2 * SILENCE_MS + 1) == [Emit(PeerStalled(B, 900))]
