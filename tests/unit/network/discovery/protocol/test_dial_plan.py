"""The decisions of ``DialPlan`` that need more programs, or rarer moments, than a simulated host has."""

from zmqcluster.network.discovery.protocol.dial_plan import PATIENCE_MS, DialPlan
from zmqcluster.network.discovery.protocol.needs import SEND, SHARE, TAKE, Needs, path_of

TOPIC = path_of("scope", "t")


def needs(role):
    result = Needs()
    result.add(role, TOPIC)
    return result


def plan_that(role, name="m"):
    plan = DialPlan(name)
    plan.needs.add(role, TOPIC)
    return plan


def look(plan, others, *, killed=(), is_whole=True):
    return plan.on_look(others, lambda node: node in others and node not in killed, is_whole=is_whole)


def test_programs_that_need_everybody_or_list_nothing_are_dialled_but_not_awaited():
    watcher = Needs()
    watcher.add_everybody()
    plan = plan_that(SEND)
    assert look(plan, {"watcher": watcher, "old": None, "other": Needs()}).dialled == ["old", "watcher"]
    assert not plan.is_waiting


def test_each_meeting_prolongs_the_wait_for_the_others():
    plan = plan_that(SEND)
    look(plan, {"a": needs(TAKE), "b": needs(TAKE)})
    plan.on_waited(PATIENCE_MS - 1)
    plan.on_met("a")
    plan.on_waited(PATIENCE_MS - 1)
    assert plan.awaited_taker(TOPIC) == "b"
    plan.on_waited(1)
    assert not plan.is_waiting


def test_suspended_program_is_given_up_only_when_no_other_is_awaited():
    plan = plan_that(SEND)
    look(plan, {"healthy": needs(TAKE), "suspended": needs(TAKE)})
    plan.give_up_on_suspended(lambda node: node == "suspended")
    assert plan.awaited_taker(TOPIC) == "healthy"
    plan.on_met("healthy")
    plan.give_up_on_suspended(lambda node: node == "suspended")
    assert plan.overdue_takers(TOPIC) == ["suspended"]


def test_partner_without_an_entry_has_ended_only_if_the_look_is_whole():
    plan = plan_that(TAKE)
    look(plan, {"a": needs(SEND)})
    plan.on_waited(PATIENCE_MS)
    assert look(plan, {}, is_whole=False) == (["a"], {})
    assert list(look(plan, {}).ended) == ["a"]


def test_killed_members_of_a_pool_do_not_count_as_the_nearest():
    others = {name: needs(SHARE) for name in "abcdefxyz"}
    assert look(plan_that(SHARE), others, killed="fx").dialled == list("deyz")


def test_lost_subscriber_is_dialled_again_and_gets_a_note_but_is_not_awaited():
    plan = plan_that(SEND)
    plan.on_met("a")
    plan.on_down("a", has_left=False)
    assert look(plan, {"a": needs(TAKE)}).dialled == ["a"]
    assert not plan.is_waiting
    assert plan.on_sent("scope", TOPIC) == ["a"]
