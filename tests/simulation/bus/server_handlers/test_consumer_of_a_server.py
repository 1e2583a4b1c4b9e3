"""What a stored message costs when the server of its consumer is missing, crashes or exits."""


import pytest

import zmqcluster as zc
from tests.support.bus.server_world import TILL, Till, tills


def consuming(**options):
    return lambda till, bus: bus.consume("t", till.take, queue="q", **options)


def test_missing_server_costs_no_attempt_and_few_transactions(world, caplog):
    world.run("b", consuming(retries=0, concurrency=2), Till.at("till"), world.buses["b"])
    world.enqueue("x", "y")
    world.store.requests.clear()
    world.pass_s(30)
    assert world.store.tasks("failed_count") == {"x": 0, "y": 0}
    assert world.store.requests["b"] < 4 * 30
    assert "cannot start its handler" in caplog.text
    world.supervise("b", TILL)
    assert sorted((each.id, each.tries) for each in world.messages) == [("x", 1), ("y", 1)]


def test_consumer_without_its_server_leaves_the_messages_to_another(world):
    world.run("b", consuming(retries=0), Till.at("till"), world.buses["b"])
    world.enqueue("first")
    world.consume("c")
    world.pass_s(2)
    world.enqueue(*"123456")
    world.pass_s(0.2)
    assert sorted(world.begun()) == [("c", each, 1) for each in [*"123456", "first"]]


@pytest.mark.parametrize("form", ["self", "name"])
def test_bad_messages_do_not_exhaust_the_restarts_of_the_supervisor(world, caplog, monkeypatch, form):
    work, crashed_s = Till.work, []

    def noting(till, value):
        crashed_s.append(world.now_s())
        return work(till, value)

    monkeypatch.setattr(Till, "work", noting)
    world.register(form, consuming(retries=1, retry_on=KeyError, concurrency=3))
    for each in "123":
        world.run("a", world.buses["a"].enqueue, "t", "crash", id=each)
    world.pass_s(20)
    assert len(crashed_s) == 6
    assert crashed_s[2] - crashed_s[0] < 1
    assert world.store.tasks("failed_count") == dict.fromkeys("123", 2)
    assert "raises=" in caplog.text
    world.enqueue("good")
    world.pass_s(1)
    assert world.values()[-1] == "good"


def test_crash_of_a_worker_does_not_pause_the_queue(world):
    world.supervise("b", tills)
    world.run("b", consuming(retries=0), tills["main"], world.buses["b"])
    world.enqueue("crash", "good")
    world.pass_s(1.5)
    assert world.values() == ["crash", "good"]


def test_messages_in_the_mailbox_of_an_exiting_owner_lose_no_attempt(world):
    world.register("self", consuming(concurrency=3))
    world.run("a", world.buses["a"].enqueue, "t", 3.0, id="running")
    world.enqueue("x", "y")
    world.pass_s(1)
    world.cluster.run_on("b", lambda: zc.exit(world.servers[0], zc.Killed()))
    world.pass_s(10)
    attempts = sorted((each.id, each.tries) for each in world.messages)
    assert attempts == [("running", 1), ("running", 2), ("x", 1), ("y", 1)]


def test_retry_on_applies_to_a_declared_exception(world):
    world.register("name", consuming(retry_on=OSError))
    world.enqueue("refuse")
    world.pass_s(5)
    assert (world.store.tasks(), world.values()) == ({"refuse": "failed"}, ["refuse"])
