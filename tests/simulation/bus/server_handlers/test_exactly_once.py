"""Each stored message changes the state of a durable server exactly once."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

import zmqcluster as zc
from zmqcluster.bus.handlers.server_method import _idempotency_key


class Ledger(zc.GenServer, durable="exactly_once.ledgers"):
    total: int = 0

    @zc.call(raises=KeyError)
    async def book(self, payment: zc.Message[str]):
        if payment.value == "saved":
            await zc.saved()
        self.total += 1
        if payment.value == "saved late":
            await zc.saved()
        if payment.value.startswith("saved") and payment.tries == 1:
            raise KeyError
        if payment.value == "refuse" and payment.tries == 1:
            raise KeyError
        if payment.value == "crash" and payment.tries == 1:
            raise ZeroDivisionError
        if payment.value == "defer":
            asyncio.get_running_loop().call_later(1, zc.reply, zc.caller(), None)
        if payment.value == "reply early":
            zc.reply(zc.caller(), None)
        deferred = {"defer": zc.NoReply(), "reply early": zc.NoReply(), "continue": zc.Continue(None)}
        return {"stop": zc.Stop(), "reply": zc.Reply(1), **deferred}.get(payment.value)

    def handle_continue(self, value):
        self.total += 1

    @zc.call(read_only=True)
    def wait(self, payment):
        asyncio.get_running_loop().call_later(1, zc.reply, zc.caller(), None)
        return zc.NoReply()

    @zc.call
    def leave(self, payment):
        zc.exit(zc.Shutdown("at every message"))

    @zc.call(read_only=True)
    def read(self, payment=None):
        return self.total


class CountingLedger(Ledger, durable="exactly_once.counting"):
    roll_back_refusals = False


ledgers = zc.Workers(Ledger)


def consume(world, method, name="b", topic="t", queue="q", **options):
    return world.run(name, world.buses[name].consume, topic, method, queue=queue, **options)


def test_redelivery_after_a_lost_acknowledgement_changes_nothing(world, caplog):
    ledger = world.run("c", lambda: Ledger.start(name="main"))
    world.run("c", zc.sys.suspend, ledger)
    consume(world, ledger.book)
    world.enqueue("x")
    world.pass_s(1)
    world.cluster.stall("b")
    world.run("c", zc.sys.resume, ledger)
    assert world.run("c", ledger.read) == 1
    world.cluster.crash("b")
    assert list(world.store.tasks()) == ["x"]
    consume(world, ledger.book, "a")
    world.pass_s(40)
    assert (world.store.tasks(), world.run("c", ledger.read)) == ({}, 1)
    assert "skips the stored message" not in caplog.text


def test_messages_that_a_new_queue_of_the_same_name_replays_are_skipped_with_a_warning(world, caplog):
    world.supervise("b", ledgers)
    consumer = consume(world, ledgers["main"].book)
    world.enqueue("x", "y")
    world.pass_s(5)
    world.run("b", consumer.stop)
    world.store.select("DELETE FROM zmqcluster_queues")  # as `queues --delete` of release 0.9 does
    consume(world, ledgers["main"].book)
    world.pass_s(5)
    assert (world.store.tasks(), world.run("b", ledgers["main"].read)) == ({}, 2)
    (warning,) = [each for each in caplog.messages if "skips the stored message" in each]
    assert "book() skips the stored message 'x'" in warning and "new queue name" in warning
    consume(world, ledgers["main"].book, queue="rebuild")
    world.pass_s(5)
    assert world.run("b", ledgers["main"].read) == 4


@pytest.mark.parametrize("shards", [None, 4])
@pytest.mark.parametrize("fault", ["crash", "stop"])
@pytest.mark.parametrize("victim", "bc")
def test_total_is_exact_after_the_loss_of_a_busy_node(world, shards, fault, victim):
    workers = zc.Workers(Ledger, shards=shards)
    world.enqueue(*map(str, range(100)))
    for name in "bc":
        world.supervise(name, workers)
    world.run("b", workers["main"].read.within(30))
    for name in "bc":
        consume(world, workers["main"].book, name, concurrency=4)
    world.cluster.eventually(lambda: len(world.store.tasks()) < 60, 5_000, step_ms=1)
    assert world.store.tasks()
    getattr(world.cluster, fault)(victim)
    world.cluster.eventually(lambda: not world.store.tasks(), 90_000)
    assert world.run("bc".replace(victim, ""), workers["main"].read) == 100


def test_key_is_stable_and_differs_for_every_other_message():
    def key(scope="s", queue="q", topic="t", message_id="1", time_s=1.001, tries=1):
        message = zc.Message(topic, None)
        message.id, message.time_s, message.tries = message_id, time_s, tries
        return _idempotency_key(scope, queue, message)

    assert key() == key(tries=2) == "@stored 9097047cb89f9569a93a8ec4ca86e980"
    assert len({key(), key(scope="x"), key(queue="x"), key(topic="x"), key(message_id="x"), key(time_s=1.002)}) == 6


@pytest.mark.parametrize("value", ["plain", "saved", "stop", "reply", "crash"])
def test_method_may_do_what_any_call_does(world, value):
    world.supervise("b", ledgers)
    consume(world, ledgers["main"].book, retries=int(value in ("crash", "saved")))
    world.enqueue(value)
    world.pass_s(5)
    assert (world.store.tasks(), world.run("b", ledgers["main"].read)) == ({}, 1)


def test_saved_cannot_commit_a_change_without_the_key_of_its_message(world, caplog):
    world.supervise("b", ledgers)
    consume(world, ledgers["main"].book, retries=1)
    world.enqueue("saved late")
    world.pass_s(5)
    assert (list(world.store.tasks()), world.run("b", ledgers["main"].read)) == (["saved late"], 0)
    assert "zc.after_commit" in caplog.text


@pytest.mark.parametrize("value", ["defer", "reply early", "continue"])
def test_deferred_reply_cannot_commit_a_change_without_the_key_of_its_message(world, caplog, value):
    world.supervise("b", ledgers)
    consume(world, ledgers["main"].book, retries=1, timeout_s=3)
    world.enqueue(value)
    world.pass_s(20)
    assert (world.store.tasks(), world.run("b", ledgers["main"].read)) == ({value: "failed"}, 0)
    assert "book() cannot defer its reply" in caplog.text


def test_read_only_method_may_defer_its_reply(world):
    world.supervise("b", ledgers)
    consume(world, ledgers["main"].wait, retries=0)
    world.enqueue("x")
    world.pass_s(5)
    assert world.store.tasks() == {}


def test_read_only_method_and_explicit_key_keep_their_meaning(world):
    world.supervise("b", ledgers)
    consume(world, ledgers["main"].read)
    consume(world, ledgers["main"].book.once("the only one"), queue="r")
    world.enqueue("x", "y")
    world.pass_s(5)
    assert world.store.tasks() == world.store.tasks(queue="r") == {}
    assert world.run("b", ledgers["main"].read) == 1


@pytest.mark.parametrize(("server", "total"), [(Ledger, 1), (CountingLedger, 2)])
def test_change_before_a_declared_exception_is_rolled_back_by_default(world, server, total):
    ledger = world.run("b", lambda: server.start(name="main"))
    consume(world, ledger.book)
    world.enqueue("refuse")
    world.pass_s(5)
    assert world.run("b", ledger.read) == total


def test_message_that_always_ends_its_worker_becomes_a_dead_letter(world):
    world.supervise("b", ledgers)
    consume(world, ledgers["main"].leave, retries=1)
    world.enqueue("x")
    world.pass_s(30)
    assert world.store.tasks() == {"x": "failed"}


def test_message_from_a_restored_backup_of_the_queue_changes_nothing(world):
    world.supervise("b", ledgers)
    world.run("b", consume(world, ledgers["main"].book).stop)
    world.enqueue("x")
    with closing(sqlite3.connect(":memory:")) as backup:
        world.store._queues.backup(backup)
        consumer = consume(world, ledgers["main"].book)
        world.pass_s(5)
        world.run("b", consumer.stop)
        backup.backup(world.store._queues)
    assert (world.store.tasks(), world.run("b", ledgers["main"].read)) == ({"x": "waiting"}, 1)
    consume(world, ledgers["main"].book)
    world.pass_s(5)
    assert (world.store.tasks(), world.run("b", ledgers["main"].read)) == ({}, 1)


def test_later_message_with_an_expired_id_is_counted(world):
    world.supervise("b", ledgers)
    consume(world, ledgers["main"].book)
    for _ in range(2):
        world.enqueue("x", keep_s=1, timeout_s=1)
        world.cluster.eventually(lambda: not world.store.ids(), 200_000, step_ms=1_000)
    assert world.run("b", ledgers["main"].read) == 2
