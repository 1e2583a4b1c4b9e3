"""Queue of gossip frames."""

from zmqcluster.network.protocol.failure_detector.broadcast_queue import BroadcastQueue


def test_take_then_the_least_published_first_and_then_the_newest() -> None:
    queue = BroadcastQueue(mult=3)
    queue.add("a", b"a")
    assert queue.take(3, 1) == [b"a"]
    queue.add("b", b"b")
    queue.add("c", b"c")
    assert [queue.take(3, 1) for _ in range(4)] == [[b"c"], [b"b"], [b"c"], [b"b"]]


def test_add_when_the_key_has_a_frame_then_it_is_replaced() -> None:
    queue = BroadcastQueue(mult=1)
    queue.add("a", b"first")
    queue.add("a", b"second")
    assert queue.take(3, 9) == [b"second"] and not queue.keys
    queue.add("a", b"third")
    queue.drop("a")
    queue.drop("a")
    assert queue.take(3, 9) == []
