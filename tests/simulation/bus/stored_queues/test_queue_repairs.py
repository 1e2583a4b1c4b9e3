"""What running members do after an operator has changed their queue."""

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE
from tests.support.bus.queue_world import fails, takes
from zmqcluster.bus.stored_queues import options as consumer_options
from zmqcluster.stores.queues import repairs
from zmqcluster.stores.queues.records import QueueDefinition
from zmqcluster.stores.queues.repairs import change_queue, delete_queue, drop_failed, retry_failed
from zmqcluster.stores.queues.store import QueueStore


def operate(world, repair, *arguments, is_ordered=False):
    queue = QueueDefinition(SCOPE, "q", ("t",), is_ordered)
    world.run("c", repair, QueueStore(world.store).synced, queue, *arguments)


@pytest.mark.parametrize(("repair", "handled"), [(retry_failed, ["bad", "next"]), (drop_failed, ["next"])])
def test_ordered_queue_continues_after_a_repair(world, repair, handled):
    broken = world.consume("b", fails(), ordered=True, retries=0)
    world.enqueue("bad", "next")
    world.pass_s(1)
    world.run("b", broken.stop)
    world.consume("b", ordered=True)
    world.pass_s(1)
    operate(world, repair, [world.store.tasks("number")["bad"]], is_ordered=True)
    world.pass_s(5.1)
    assert world.handled() == handled


def test_change_of_topics_affects_only_later_messages(world):
    world.consume("b", takes(1))
    world.enqueue("running", "waiting")
    world.enqueue("too early", topic="u")
    operate(world, change_queue, ["u"], None)
    world.enqueue("too late")
    world.enqueue("new", topic="u")
    world.pass_s(10)
    assert world.handled() == ["running", "waiting", "new"]


def test_member_adopts_a_change_to_ordered(world):
    world.consume("b", takes(10), concurrency=3)
    operate(world, change_queue, None, True)
    world.enqueue(*"123")
    world.pass_s(16)
    assert world.store.tasks() == {"2": "running", "3": "waiting"}


def test_member_of_a_deleted_queue_warns_and_idles(world, caplog):
    world.consume("b")
    operate(world, delete_queue)
    world.enqueue("m")
    world.pass_s(6)
    assert world.tries == []
    assert "its queue is no longer in the store" in caplog.text


def deleted_after_a_message(world, **options):
    world.consume("b")
    world.enqueue("handled", **options)
    world.pass_s(1)
    operate(world, delete_queue)
    world.pass_s(1)


def test_consumer_that_starts_does_not_repeat_the_messages_of_a_deleted_queue(world):
    deleted_after_a_message(world)
    with pytest.raises(zc.ConfigError, match="the stored queue 'q' was deleted"):
        world.consume("c")
    world.pass_s(10)
    assert world.handled() == ["handled"]


def test_past_s_that_excludes_the_old_messages_creates_a_deleted_queue_again(world):
    deleted_after_a_message(world)
    world.enqueue("later")
    world.consume("c", past_s=1)
    world.pass_s(10)
    assert world.handled() == ["handled", "later"]


def test_deleted_queue_is_created_again_once_its_messages_have_expired(world):
    deleted_after_a_message(world, keep_s=1, timeout_s=1)
    world.cluster.eventually(lambda: not world.store.ids(), 200_000, step_ms=1_000)
    world.consume("c", topic="t", queue="other")
    world.enqueue("later")
    world.consume("c")
    world.pass_s(10)
    assert world.handled() == ["handled", "later"]


def test_deleted_queue_is_created_again_for_messages_that_it_has_never_had(world):
    world.enqueue("unmatched", topic="u")
    deleted_after_a_message(world)
    world.consume("c", topic="u")
    world.pass_s(10)
    assert world.handled() == ["handled", "unmatched"]


def test_search_for_repeated_messages_may_take_longer_than_one_request(world, monkeypatch):
    monkeypatch.setattr(repairs, "STEP_ROWS", 1)
    monkeypatch.setattr(consumer_options, "ENQUEUE_TIMEOUT_S", 0.1)  # for 100 pages of 2 ms
    world.enqueue(*map(str, range(100)), topic="other")
    deleted_after_a_message(world)
    with pytest.raises(zc.ConfigError, match="the stored queue 'q' was deleted"):
        world.consume("c")
    world.consume("c", topic="u")
