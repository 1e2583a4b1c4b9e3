"""The leases of a stored queue. The proof of a death needs the locks of real processes, so it is not tested here."""

import pytest

from tests.support.bus.queue_world import fails, takes


def hold(world, work, successor=None, **options):
    """Let b run the message "bad", beside the idle member c."""
    world.consume("b", work, **options)
    world.enqueue("bad")
    world.pass_s(0.1)
    world.consume("c", successor, **options)
    world.pass_s(0.1)


FAULTS = {
    "none": lambda world: None,
    "cut of the bus": lambda world: world.cut("b"),
    "clock of the holder": lambda world: world.cluster.set_clock("b", 100_000),
    "clock of the observer": lambda world: world.cluster.set_clock("c", 100_000),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_holder_that_renews_keeps_its_message(world, fault):
    hold(world, takes(70))
    FAULTS[fault](world)
    world.pass_s(71)
    assert world.begun() == [("b", "bad", 1)]
    assert world.store.tasks() == {}


@pytest.mark.parametrize("fault", ["crash", "stall", "block"])
def test_lease_ends_after_20_s_without_a_renewal(world, fault):
    hold(world, takes(100))
    getattr(world.cluster, fault)("b")
    world.pass_s(19.5)
    assert world.handled() == []
    world.pass_s(6)
    assert world.begun() == [("b", "bad", 1), ("c", "bad", 2)]


@pytest.mark.parametrize("work_s", [10, 80])
def test_outage_ends_no_lease_even_if_the_holder_returns_last(world, work_s, caplog):
    hold(world, takes(work_s), retries=0)
    world.store.away.update("bc")
    world.pass_s(50)
    world.store.away.remove("c")
    world.pass_s(15)
    world.store.away.remove("b")
    world.pass_s(10)
    assert not any(world.store.tasks("failed_count").values())
    world.pass_s(6)
    assert world.begun() == [("b", "bad", 1)]
    assert world.store.tasks() == {}
    assert "cannot use its store" in caplog.text
    assert "can use its store again" in caplog.text


def test_pause_of_both_members_ends_no_lease(world):
    hold(world, takes(70))
    for name in "bc":
        world.cluster.stall(name)
    world.pass_s(50)
    for name in "cb":
        world.cluster.resume(name)
        world.pass_s(15)
    assert world.begun() == [("b", "bad", 1)]
    assert world.store.tasks() == {}


def test_lost_answer_and_a_cut_do_not_fail_a_message_that_never_ran(world):
    world.consume("b", retries=0)
    world.store.lost_answers["b"] = 1
    world.store.on_change = lambda node: world.store.away.update({node} & {"b"})
    world.enqueue("m")
    world.pass_s(1)
    assert world.store.tasks() == {"m": "running"}
    world.consume("c", retries=0)
    world.pass_s(26)
    assert world.begun() == [("c", "m", 2)]
    assert world.store.tasks() == {}


def test_holder_whose_token_is_still_stored_finishes_however_late(world):
    world.enqueue("bad")
    world.consume("b", takes(10), retries=0)
    world.pass_s(1)
    world.store.select("UPDATE zmqcluster_tasks SET is_suspect = 1")  # only a suspect can fail by a lost lease
    world.consume("c", retries=0)
    world.cluster.stall("b")
    world.pass_s(40)
    assert world.store.tasks() == {"bad": "failed"}
    assert world.name_of("b") in world.store.tasks("error")["bad"]
    world.cluster.resume("b")
    world.pass_s(1)
    assert world.store.tasks() == {}


@pytest.mark.parametrize("work", [takes(1), fails(after_s=1), takes(1_000)], ids=["returns", "raises", "is returned"])
def test_ordered_queue_ignores_the_outcome_of_a_stale_holder(world, work):
    hold(world, work, takes(1_000), ordered=True)
    world.enqueue("next")
    world.cluster.stall("b")
    world.pass_s(30)
    world.cluster.resume("b")
    world.pass_s(6)
    world.cluster.stop("b")
    assert world.begun() == [("b", "bad", 1), ("c", "bad", 2)]
    assert world.store.tasks() == {"bad": "running", "next": "waiting"}


@pytest.mark.parametrize(("work", "tasks"), [(takes(1), {}), (fails(after_s=1), {"bad": "running"})])
def test_in_an_unordered_queue_only_the_success_of_a_stale_holder_counts(world, work, tasks):
    hold(world, work, takes(1_000))
    world.cluster.stall("b")
    world.pass_s(30)
    world.cluster.resume("b")
    world.pass_s(6)
    assert world.begun() == [("b", "bad", 1), ("c", "bad", 2)]
    assert world.store.tasks() == tasks


def test_late_success_does_not_complete_a_later_message_with_the_same_number_and_id(world):
    world.consume("b", takes(1))
    world.enqueue("m", keep_s=1, timeout_s=1)
    world.pass_s(0.1)
    number = world.store.tasks("number")
    world.cluster.stall("b")
    successor = world.consume("c")
    world.pass_s(40)
    assert world.store.ids() == []
    world.run("c", successor.stop)
    world.enqueue("m")
    assert world.store.tasks("number") == number
    world.cluster.resume("b")
    world.pass_s(8)
    assert world.begun() == [("b", "m", 1), ("c", "m", 2), ("b", "m", 1)]


def test_after_one_kill_the_messages_run_together_again(world):
    world.consume("b", takes(1_000), concurrency=50)
    world.enqueue(*map(str, range(50)))
    world.pass_s(1)
    world.consume("c", takes(2), concurrency=50, retries=0)
    world.cluster.crash("b")
    world.pass_s(28)
    assert len(world.handled()) == 50
