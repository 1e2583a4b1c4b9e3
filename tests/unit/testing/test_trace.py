"""Event trace of a simulation."""

from zmqcluster.testing.trace import Trace


def test_digest_differs_if_one_event_differs() -> None:
    now_ms = 0.0
    first, second = Trace(lambda: now_ms), Trace(lambda: now_ms)
    for trace in (first, second):
        trace.add("a", "start")
    assert first.digest() == second.digest()
    second.add("a", "crash")
    assert first.digest() != second.digest()
    assert (second.tail(1), second.of("b")) == ("     0.000 ms  a            crash", [])
