"""``delay_s``: when a message is delivered, published and deleted."""

import pytest

from tests.support.bus.queue_world import takes


def began_s(world, message_id, queue="q"):
    [attempt] = [each for each in world.tries if (each.message.id, each.queue) == (message_id, queue)]
    return attempt.began_s


@pytest.mark.parametrize("delay_s", [0.0001, 0.3, 12, 2 * 3600])
def test_idle_consumer_gets_it_on_time(world, delay_s):
    world.consume("b")
    due_s = world.now_s() + delay_s
    world.enqueue("m", delay_s=delay_s)
    if delay_s > 60:
        world.cluster.loop.advance(delay_s - 60)
    world.pass_s(min(delay_s, 60) + 1)
    assert due_s <= began_s(world, "m") <= due_s + 0.1
    assert world.tries[0].message.time_s == pytest.approx(due_s, abs=0.01)


def test_subscriber_gets_its_copy_at_the_enqueue(world):
    reader = world.subscribe()
    world.pass_s(1)
    world.enqueue("m", delay_s=60)
    assert reader.read() == ["m"]


@pytest.mark.parametrize("options", [{}, {"past_s": 0}])
def test_queue_that_is_created_later_waits_too(world, options):
    due_s = world.now_s() + 20
    world.enqueue("m", delay_s=20)
    world.pass_s(5)
    world.consume("b", **options)
    world.pass_s(16)
    assert due_s <= began_s(world, "m") <= due_s + 0.1


def test_it_does_not_block_an_ordered_queue(world):
    world.consume("b", ordered=True)
    world.enqueue("later", delay_s=8)
    world.enqueue("soon", delay_s=4)
    world.enqueue("now")
    world.pass_s(9)
    assert world.handled() == ["now", "soon", "later"]


@pytest.mark.parametrize("ordered", [False, True])
def test_backlog_does_not_starve_it(world, ordered):
    world.consume("b", takes(0.5), ordered=ordered)
    due_s = world.now_s() + 3
    world.enqueue("m", delay_s=3)
    world.run("a", world.buses["a"].enqueue_many, "t", range(100))
    world.pass_s(6)
    assert due_s <= began_s(world, "m") <= due_s + 1.5


def test_keep_s_counts_from_the_due_time(world):
    world.consume("b")
    world.enqueue("m", delay_s=30, keep_s=20, timeout_s=1)
    world.pass_s(49)
    assert world.store.ids() == world.handled() == ["m"]
    world.pass_s(12)
    assert world.store.ids() == []
