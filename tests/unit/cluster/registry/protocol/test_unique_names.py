"""Unique names: registration on one node, and conflicts between nodes."""

import contextlib
from typing import Any

import pytest

from tests.support.protocols.name_replicas import A, B, C, conflicts, deliver, join, joined, pid, replica
from zmqcluster.cluster.registry.protocol.unique_names import ENDED_NAMES_MAX, Conflict, UniqueNames, precedence
from zmqcluster.cluster.supervisor.protocol.child_record import SINCE_BITS, ChildRecord
from zmqcluster.errors import AlreadyRegistered, NotRegistered


def child(created_ms: int, generation: int) -> ChildRecord:
    return ChildRecord("x", created_ms, 0, generation, pid(B, 0), 0, "running", None, None)


# --- one node


@pytest.mark.parametrize(
    "keys", [[1, 1.0, True, "1", b"1"], [("k", 1), ("k", 1.0), ("k", True)], ["k", b"k", "\xa1k", b"\xa1k"]]
)
def test_register_when_keys_are_equal_but_not_the_same_then_each_is_a_key_of_its_own(keys: list[Any]) -> None:
    core = replica(A)

    for number, key in enumerate(keys):
        core.register(key, pid(A, number), None, now_ms=0)

    assert [core.lookup(key) for key in keys] == [(pid(A, number), None) for number in range(len(keys))]
    assert [type(core.keys_of(pid(A, number))[0]) for number in range(len(keys))] == [type(key) for key in keys]


def test_registrar_then_names_are_the_same_as_with_register() -> None:
    plain, direct = replica(A), replica(A)
    direct.make_registrar(lambda _: True, lambda key, rank, pid, value: direct.register(key, pid, value, 5, rank))
    registrar, refused = direct.registrar, list[int]()
    assert registrar is not None

    for number in range(300):
        key: Any = ("k", f"k{number}", f"ä{number}", number)[number % 4]  # the first is taken from the second time on
        holder, value = pid(A, number % 5), number if number % 7 == 0 else None
        with contextlib.suppress(AlreadyRegistered):
            if not registrar.register(key, holder, value, 0):
                refused.append(number)
                continue
        with contextlib.suppress(AlreadyRegistered):
            plain.register(key, holder, value, 5)

    assert refused == [127, 255]  # so that others have their turn
    assert direct.view == plain.view
    assert direct.flush() == plain.flush()


def test_unregister_when_the_process_does_not_hold_the_key_then_it_raises() -> None:
    core = replica(A)
    core.register("k", pid(A, 1), None, now_ms=0)

    with pytest.raises(NotRegistered):
        core.unregister("k", pid(A, 2))
    core.unregister("k", pid(A, 1))

    assert core.lookup("k") is None
    with pytest.raises(NotRegistered):
        core.unregister("k", pid(A, 1))


def test_remove_pid_when_it_holds_two_keys_then_both_are_free_and_the_others_stay() -> None:
    core = replica(A)
    for key, number in (("k", 1), ("l", 1), ("m", 2)):
        core.register(key, pid(A, number), None, now_ms=0)

    core.remove_pid(pid(A, 1))

    assert [core.lookup(key) for key in ("k", "l", "m")] == [None, None, (pid(A, 2), None)]
    assert not core.is_holder(pid(A, 1))


def test_keys_of_when_the_process_is_unknown_then_there_are_none() -> None:
    assert replica(A).keys_of(pid(A, 9)) == replica(A).keys_of(pid(B, 9)) == []


# --- conflicts


def register_on_both(a: UniqueNames, b: UniqueNames, a_ms: int, b_ms: int) -> None:
    """Register "k" on two nodes that do not know of each other's registration."""
    a.register("k", pid(A, 1), "of a", a_ms)
    b.register("k", pid(B, 1), "of b", b_ms)


def test_conflict_when_two_nodes_register_a_key_then_the_first_holds_it_on_all_nodes() -> None:
    a, b, c = joined(A, B, C)
    register_on_both(a, b, a_ms=11_000, b_ms=1_000)
    from_a, from_b = a.flush(), b.flush()

    deliver(a, c, from_a)
    deliver(b, c, from_b)
    on_a = a.on_message(B, from_b[0].message, 0)
    on_b = b.on_message(A, from_a[0].message, 0)

    assert conflicts(on_a) == [Conflict("k", "of a", loser=pid(A, 1), winner=pid(B, 1))]
    assert conflicts(on_b) == []
    assert [core.lookup("k") for core in (a, b, c)] == [(pid(B, 1), "of b")] * 3
    deliver(a, b, on_a)
    deliver(a, c, on_a)
    assert b.view == c.view == a.view


def test_conflict_when_the_times_are_equal_then_the_smaller_node_holds_the_key() -> None:
    a, b = joined(A, B)
    register_on_both(a, b, a_ms=5, b_ms=5)
    from_a = a.flush()

    assert conflicts(b.on_message(A, from_a[0].message, 5)) == [Conflict("k", "of b", pid(B, 1), pid(A, 1))]


def test_loser_does_not_regain_the_key_when_the_winner_unregisters() -> None:
    a, b, c = joined(A, B, C)
    register_on_both(a, b, a_ms=1, b_ms=2)
    from_a, from_b = a.flush(), b.flush()
    deliver(b, c, from_b)
    deliver(a, c, from_a)
    lost = b.on_message(A, from_a[0].message, 2)
    deliver(b, a, lost)
    deliver(b, c, lost)

    a.unregister("k", pid(A, 1))
    gone = a.flush()
    deliver(a, b, gone)
    deliver(a, c, gone)

    assert [core.lookup("k") for core in (a, b, c)] == [None] * 3


def test_conflict_when_a_split_heals_then_each_key_has_one_holder() -> None:
    a, b = replica(A), replica(B)
    for number in range(10):
        a.register(number, pid(A, number), None, now_ms=10 * number + number % 2)
        b.register(number, pid(B, number), None, now_ms=10 * number + (number + 1) % 2)

    join(a, b)
    for core, other in ((a, b), (b, a)):
        deliver(core, other, core.flush())

    assert a.view == b.view
    expected = [(pid((A, B)[number % 2], number), None) for number in range(10)]
    assert [a.lookup(number) for number in range(10)] == expected
    assert [len(core._own.entries.by_key) for core in (a, b)] == [5, 5]


def test_key_registered_and_removed_in_one_delta_causes_no_conflict() -> None:
    a, b = joined(A, B)
    register_on_both(a, b, a_ms=1, b_ms=2)
    a.unregister("k", pid(A, 1))

    assert b.on_message(A, a.flush()[0].message, 2) == []
    assert b.lookup("k") == (pid(B, 1), "of b")


def test_conflict_when_both_are_runs_of_one_child_then_neither_loses_the_key() -> None:
    a, b, c = joined(A, B, C)
    a.register("k", pid(A, 1), None, now_ms=1, rank=child(created_ms=5, generation=1).rank)
    b.register("k", pid(B, 1), None, now_ms=9, rank=child(created_ms=5, generation=2).rank)
    for one, others in ((a, (b, c)), (b, (a, c))):
        for delta in one.flush():
            assert [other.on_message(one.me.node, delta.message, 9) for other in others] == [[], []]
    assert [core.lookup("k") for core in (a, b, c)] == [(pid(A, 1), None)] * 3

    a.remove_pid(pid(A, 1))
    for delta in a.flush():
        assert [other.on_message(A, delta.message, 9) for other in (b, c)] == [[], []]

    assert [core.lookup("k") for core in (a, b, c)] == [(pid(B, 1), None)] * 3


def test_later_child_is_told_once_and_gets_the_key_after_the_earlier() -> None:
    a, b = joined(A, B)
    a.register("k", pid(A, 1), None, 5, rank(5))
    b.register("k", pid(B, 1), None, 6, rank(6))
    deliver(b, a, b.flush())
    told = []
    for value in range(2):
        a.set_value("k", value)
        told += [each for delta in a.flush() for each in conflicts(b.on_message(A, delta.message, 9))]
    assert (told, b.lookup("k")) == ([Conflict("k", None, pid(B, 1), pid(A, 1))], (pid(A, 1), 1))

    b.on_node_down(A, 10)

    assert b.lookup("k") == (pid(B, 1), None)


def test_winner_that_moves_to_the_losers_node_keeps_the_key_at_its_exit() -> None:
    a, b = replica(A), replica(B)
    a.register("k", pid(A, 1), None, 5, child(created_ms=5, generation=1).rank)
    b.register("k", pid(B, 1), None, 6, child(created_ms=6, generation=1).rank)
    join(a, b, 7)
    b.register("k", pid(B, 2), None, 8, child(created_ms=5, generation=2).rank)

    b.remove_pid(pid(B, 1))

    assert b.lookup("k") == (pid(B, 2), None)


def test_only_a_moved_child_takes_the_name_from_a_later_child() -> None:
    a, b = joined(A, B)
    b.register("k", pid(B, 1), None, 6, child(created_ms=6, generation=1).rank)
    deliver(b, a, b.flush())
    for life, generation in ((5, 1), (7, 2)):
        with pytest.raises(AlreadyRegistered):
            a.register("k", pid(A, 1), None, 8, child(life, generation).rank)

    a.register("k", pid(A, 1), None, 8, child(created_ms=5, generation=2).rank)
    deliver(a, b, a.flush())

    assert [core.lookup("k") for core in (a, b)] == [(pid(A, 1), None)] * 2


def test_child_competes_with_the_time_of_its_first_request() -> None:
    a, b = replica(A), replica(B)
    a.register("k", pid(A, 1), None, now_ms=1_000)
    b.register("k", pid(B, 1), None, now_ms=9_000, rank=child(created_ms=9_000, generation=3).rank)
    b.register("j", pid(B, 2), None, now_ms=9_001, rank=child(created_ms=500, generation=2).rank)
    a.register("j", pid(A, 2), None, now_ms=1_001)

    join(a, b, 9_100)

    assert [core.lookup("k") for core in (a, b)] == [(pid(A, 1), None)] * 2
    assert [core.lookup("j") for core in (a, b)] == [(pid(B, 2), None)] * 2


def test_restart_then_names_keep_the_time_of_their_registration() -> None:
    a, b = replica(A), replica(B)
    a.register("k", pid(A, 1), None, now_ms=1)
    b.register("k", pid(B, 1), None, now_ms=5)

    a.restart(pid(A, 99))
    join(a, b, 10)

    assert [core.lookup("k") for core in (a, b)] == [(pid(A, 1), None)] * 2


def test_first_registration_wins_although_a_clock_is_an_hour_ahead() -> None:
    hour_ms = 3_600_000
    ahead, exact = replica(A), replica(B)
    ahead.register("seen", pid(A, 1), None, now_ms=hour_ms)
    join(ahead, exact, 10)
    for node, peer in ((ahead, B), (exact, A)):
        node.on_node_down(peer, 20)

    ahead.register("k", pid(A, 2), None, now_ms=hour_ms + 100)
    exact.register("k", pid(B, 2), None, now_ms=200)
    exact.register("l", pid(B, 3), None, now_ms=300)
    ahead.register("l", pid(A, 3), None, now_ms=hour_ms + 400)
    join(ahead, exact, 500)

    for node in (ahead, exact):
        assert [node.lookup(key) for key in "kl"] == [(pid(A, 2), None), (pid(B, 3), None)]


def test_register_when_it_is_refused_ten_thousand_times_then_nothing_is_kept() -> None:
    a = replica(A)
    a.register("k", pid(A, 1), None, now_ms=0)
    written = len(a._own.changes)

    for number in range(10_000):
        with contextlib.suppress(AlreadyRegistered):
            a.register("k", pid(A, number), None, now_ms=number)

    assert (len(a._own.changes), len(a._held), len(a.changed_holders)) == (written, 1, 1)


def test_precedence_when_ranks_are_equal_then_the_smaller_node_comes_first() -> None:
    late_on_a, early_on_b = ("k", pid(A, 5), None, 9, 3), ("k", pid(B, 1), None, 1, 3)

    assert precedence(late_on_a) < precedence(early_on_b)


def test_run_that_replaced_an_earlier_one_keeps_the_name_from_a_later_one() -> None:
    a, b, c = joined(A, B, C)
    a.register("child", pid(A, 1), None, now_ms=1, rank=child(created_ms=5, generation=1).rank)
    deliver(a, b, a.flush())
    b.register("child", pid(B, 1), None, now_ms=6, rank=child(created_ms=5, generation=2).rank)

    c.register("child", pid(C, 1), None, now_ms=7, rank=child(created_ms=5, generation=3).rank)
    deliver(c, b, c.flush())

    assert b.lookup("child") == (pid(B, 1), None)


def test_later_run_takes_the_name_from_an_earlier_run_on_another_node() -> None:
    a, b = joined(A, B)
    second = child(created_ms=5, generation=2).rank
    a.register("child", pid(A, 1), None, now_ms=1, rank=child(created_ms=5, generation=1).rank)
    a.register("another child", pid(A, 1), None, now_ms=1, rank=child(created_ms=4, generation=1).rank)
    a.register("plain", pid(A, 2), None, now_ms=1)
    deliver(a, b, a.flush())

    b.register("child", pid(B, 1), None, now_ms=6, rank=second)
    for taken in ("plain", "another child", "child"):
        with pytest.raises(AlreadyRegistered):
            b.register(taken, pid(B, 2), None, now_ms=6, rank=second)

    assert b.lookup("child") == (pid(B, 1), None)  # the end of the process on A may become known later
    b.remove_pid(pid(B, 1))
    assert b.lookup("child") == (pid(A, 1), None)  # it has not ended
    b.register("child", pid(B, 3), None, now_ms=7, rank=second)
    a.on_node_down(B, 8)
    b.on_node_down(A, 8)
    join(a, b, 9)
    assert [core.lookup("child") for core in (a, b)] == [(pid(A, 1), None)] * 2


# --- children that were terminated and asked for again


def rank(life_ms: int) -> int:
    return life_ms << SINCE_BITS | 1


def test_new_life_keeps_the_name_when_the_node_of_the_old_one_returns() -> None:
    old, new = replica(A), replica(B)
    old.register("x", pid(A, 1), None, 1, rank(100))
    new.end_life("x", 100)
    new.register("x", pid(B, 1), None, 1, rank(200))

    join(old, new)

    assert new.lookup("x") == (pid(B, 1), None)
    old.end_life("x", 100)  # its supervisor knows it too now
    assert old.lookup("x") == (pid(B, 1), None)


def test_end_life_when_there_are_very_many_then_the_first_is_forgotten() -> None:
    core = replica(A)
    for number in range(ENDED_NAMES_MAX + 1):
        core.end_life(f"x{number}", 100)

    assert len(core._ended_lives) == ENDED_NAMES_MAX
    assert "x0" not in core._ended_lives
