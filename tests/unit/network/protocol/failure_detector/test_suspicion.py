"""Timeout of a suspicion, answers of helpers, and ping requests."""

from zmqcluster.network.protocol.failure_detector.detector import PingRequests, Suspicion, suspicion_timeout_ms


def is_reliable(_: str) -> bool:
    return True


def test_timeout_when_there_is_no_helper_then_min() -> None:
    assert suspicion_timeout_ms(0, 0, min_ms=300, max_ms=600) == 300


def test_heard_by_then_only_helpers_with_a_recent_and_new_heartbeat() -> None:
    suspicion = Suspicion(["b", "c"], number=57, fresh_ms=300)
    suspicion.on_alive("b", 58, 1_000)
    suspicion.on_alive("x", 99, 1_000)
    suspicion.on_alive("c", 58, 1_000)  # b reported the same heartbeat before
    assert suspicion.heard_by(1_300) == ("b",) and suspicion.number == 58
    assert suspicion.heard_by(1_301) == ()
    suspicion.on_suspect("b")
    assert suspicion.heard_by(1_000) == ()


def test_timeout_when_a_helper_is_not_reliable_then_it_does_not_count() -> None:
    suspicion = Suspicion(["b", "c"], number=0, fresh_ms=300)
    assert suspicion.timeout_ms(0, is_reliable, min_ms=1, max_ms=9) == 9
    suspicion.on_suspect("b")
    assert suspicion.timeout_ms(0, lambda name: name == "b", min_ms=1, max_ms=9) == 1
    assert suspicion.timeout_ms(0, lambda name: False, min_ms=1, max_ms=9) == 1


def test_ping_requests_then_one_per_requester_and_target_and_none_is_left_behind() -> None:
    requests = PingRequests()
    requests.add("t", "a", 5)
    requests.add("t", "a", 7)
    requests.add("t", "b", 3)
    requests.add("u", "b", 3)
    assert requests.pop_answered("t", 6) == ["b"] and requests.pop_answered("t", 7) == []
    requests.drop_requester("a")
    assert requests.pop_all("t") == [] and requests.pop_all("u") == [("b", 3)] and requests.pop_answered("u", 9) == []
