"""Replication of a map between nodes, with unique names as the example."""

from tests.support.protocols.name_replicas import A, B, C, deliver, in_parts, join, joined, pid, replica
from zmqcluster.cluster.registry.protocol.unique_names import UniqueNames
from zmqcluster.core import encode
from zmqcluster.network.protocol.effects import Effect, Emit, ReplicaJoined, Send
from zmqcluster.network.protocol.replication.change_stream import FLUSH_CHANGES_MAX, LOG_CHANGES_MIN
from zmqcluster.network.protocol.replication.parts import PART_ENTRIES_MAX
from zmqcluster.network.protocol.replication.reader_window import PUSHED_BYTES_MAX
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS, SUCCESSOR_MS
from zmqcluster.network.protocol.replication.replication_messages import (
    StreamDelta,
    StreamDigest,
    StreamFetch,
    StreamHello,
    StreamSnapshot,
)
from zmqcluster.network.protocol.transfer import PART_BYTES_MAX


def test_flush_when_there_are_several_writes_then_one_delta_carries_them_all() -> None:
    a, b = joined(A, B)
    for number in range(3):
        a.register(number, pid(A, 1), None, now_ms=0)

    effects = a.flush()
    deliver(a, b, effects)

    assert len(effects) == 1
    assert a.flush() == []
    assert [b.lookup(number) for number in range(3)] == [(pid(A, 1), None)] * 3
    assert sorted(b.keys_of(pid(A, 1))) == [0, 1, 2]


def test_node_up_when_both_nodes_have_entries_then_each_gets_one_snapshot() -> None:
    a, b = replica(A), replica(B)
    a.register("x", pid(A, 1), None, now_ms=0)
    b.register("y", pid(B, 1), None, now_ms=0)

    first = a.on_node_up(B, 0)
    answer = b.on_node_up(A, 0) + b.on_message(A, first[0].message, 0)

    assert [type(effect.message) for effect in answer[2:]] == [StreamHello, StreamSnapshot]
    assert answer[:2] == [Send(A, StreamHello(b.me)), Emit(ReplicaJoined(a.me))]
    deliver(b, a, answer)
    assert a.view == b.view
    assert b.on_message(A, StreamHello(a.me), 0) == []


def test_node_up_when_called_twice_then_one_hello_is_sent() -> None:
    a = replica(A)

    assert a.on_node_up(B, 0) == [Send(B, StreamHello(a.me))]
    assert a.on_node_up(B, 0) == []


def test_delta_when_it_arrives_before_the_snapshot_then_it_is_applied_after_it() -> None:
    a, b = replica(A), replica(B)
    a.register("x", pid(A, 1), None, now_ms=0)
    a.flush()
    a.on_node_up(B, 0)
    b.on_node_up(A, 0)
    snapshot = a.on_message(B, StreamHello(b.me), 0)[1:]
    a.unregister("x", pid(A, 1))
    a.register("y", pid(A, 1), None, now_ms=0)

    deliver(a, b, [*snapshot, *a.flush()])

    assert b.lookup("x") is None
    assert b.lookup("y") == (pid(A, 1), None)


def test_snapshot_when_it_is_older_than_the_copy_then_it_changes_nothing() -> None:
    a, b = joined(A, B)
    a.register("x", pid(A, 1), None, now_ms=0)
    old = a.on_message(B, StreamFetch(a.me, -1), 0)
    a.register("y", pid(A, 1), None, now_ms=0)
    deliver(a, b, a.flush())

    deliver(a, b, old)

    assert b.lookup("y") == (pid(A, 1), None)


def test_delta_when_an_earlier_one_was_lost_then_one_fetch_repairs_both() -> None:
    a, b = joined(A, B)
    a.register("lost", pid(A, 1), None, now_ms=0)
    a.flush()
    a.register("k", pid(A, 1), None, now_ms=0)
    delta = a.flush()[0].message

    fetch = b.on_message(A, delta, 0)

    assert fetch == [Send(A, StreamFetch(a.me, 0))]
    assert b.on_message(A, delta, 1) == []
    deliver(b, a, fetch)
    assert b.view == a.view
    assert b.count() == 2


def test_delta_when_it_arrives_before_an_earlier_one_then_both_are_applied_in_order() -> None:
    a, b = joined(A, B)
    a.register("x", pid(A, 1), None, now_ms=0)
    (first,) = a.flush()
    a.register("y", pid(A, 1), None, now_ms=0)
    (second,) = a.flush()

    b.on_message(A, second.message, 0)
    b.on_message(A, first.message, 0)

    assert b.count() == 2


def ticks(core: UniqueNames, from_ms: int, until_ms: int) -> dict[int, list[Effect]]:
    """Tick at each deadline, as the driver does; return the effects by their time."""
    effects = {}
    while (deadline_ms := core.deadline_ms()) is not None and deadline_ms <= until_ms:
        from_ms = max(from_ms, deadline_ms)
        effects[from_ms] = core.on_tick(from_ms)
    return effects


def test_idle_replica_sleeps_and_sends_one_digest_an_interval_after_a_write() -> None:
    a, _ = joined(A, B)
    assert list(ticks(a, 0, 50_000)) == [0]

    a.register("k", pid(A, 1), None, now_ms=50_000)
    a.flush()

    assert ticks(a, 50_000, 100_000) == {50_000: [], 50_000 + DIGEST_MS: [Send(B, a._own.digest())]}


def test_fetch_without_an_answer_is_repeated_until_the_changes_arrive() -> None:
    a, b = joined(A, B)
    ticks(b, 0, 10_000)
    a.register("k", pid(A, 1), None, now_ms=10_000)
    a.flush()
    fetch = b.on_message(A, a._own.digest(), 10_000)

    assert ticks(b, 10_000, 11_000) == {10_500: fetch, 11_000: fetch}
    deliver(b, a, fetch, 11_000)
    assert b.view == a.view
    assert ticks(b, 11_000, 50_000) == {11_500: []}


def test_fetch_is_followed_by_a_digest_in_each_of_two_intervals() -> None:
    a, _ = joined(A, B)
    ticks(a, 0, 10_000)

    a.on_message(B, StreamFetch(a.me, 0), 10_000)

    digest = [Send(B, a._own.digest())]
    assert ticks(a, 10_000, 50_000) == {10_500: digest, 11_000: digest}


def test_restart_after_a_long_sleep_keeps_the_copies_for_the_whole_wait() -> None:
    a, b = joined(A, B)
    b.register("k", pid(B, 1), None, now_ms=0)
    deliver(b, a, b.flush())

    a.restart(pid(A, 99))
    a.on_node_up(B, 50_000)

    ticks(a, 50_000, 50_000 + SUCCESSOR_MS - 1)
    assert a.lookup("k") is not None
    ticks(a, 50_000, 50_000 + SUCCESSOR_MS)
    assert a.lookup("k") is None


def test_catch_up_then_it_fetches_at_once_and_again_only_after_an_answer() -> None:
    a, b = joined(A, B)

    (fetch,) = b.catch_up(A, 0)
    assert fetch == Send(A, StreamFetch(a.me, 0))
    assert b.catch_up(A, 1) == []
    deliver(b, a, [fetch], 2)  # nothing has been written yet

    a.register("k", pid(A, 1), None, now_ms=3)
    a.flush()  # is lost
    deliver(b, a, b.catch_up(A, 4), 5)

    assert b.lookup("k") == (pid(A, 1), None)
    assert b.catch_up("unknown@host", 6) == []


def test_digest_when_the_last_delta_was_lost_then_it_is_fetched() -> None:
    a, b = joined(A, B)
    a.register("k", pid(A, 1), None, now_ms=0)
    a.flush()

    deliver(a, b, a.on_tick(DIGEST_MS))

    assert b.lookup("k") == (pid(A, 1), None)


def test_digest_when_a_copy_is_wrong_then_a_snapshot_replaces_it() -> None:
    a, b = joined(A, B)
    a.register("k", pid(A, 1), None, now_ms=0)
    deliver(a, b, a.flush())
    copy = b._copies[A]
    assert copy is not None
    copy.entries.apply([("k", pid(A, 7), None, 99, 0)])

    fetch = b.on_message(A, a.on_tick(DIGEST_MS)[0].message, DIGEST_MS)

    assert fetch == [Send(A, StreamFetch(a.me, -1))]
    deliver(b, a, fetch)
    assert b.lookup("k") == (pid(A, 1), None)


def test_digest_when_the_stream_is_unknown_then_a_snapshot_is_fetched() -> None:
    a, b = replica(A), replica(B)
    a.register("k", pid(A, 1), None, now_ms=0)
    a.on_node_up(B, 0)
    b.on_node_up(A, 0)

    deliver(a, b, [Send(B, a._own.digest())])

    assert b.lookup("k") == (pid(A, 1), None)


def test_fetch_when_the_log_is_too_short_then_a_snapshot_answers() -> None:
    a, _ = joined(A, B)
    for _ in range(LOG_CHANGES_MIN):
        a.register("k", pid(A, 1), None, now_ms=0)
        a.unregister("k", pid(A, 1))

    assert isinstance(a.on_message(B, StreamFetch(a.me, 2 * LOG_CHANGES_MIN - 1), 0)[0].message, StreamDelta)
    assert isinstance(a.on_message(B, StreamFetch(a.me, 0), 0)[0].message, StreamSnapshot)


def test_tick_when_no_other_node_is_up_then_nothing_is_sent() -> None:
    a = replica(A)

    assert a.on_tick(0) == []
    assert a.deadline_ms() is None


def test_gossip_when_the_node_is_not_up_then_it_is_dropped() -> None:
    a, b = joined(A, B)
    b.register("k", pid(B, 1), None, now_ms=0)
    delta = b.flush()[0].message
    a.on_node_down(B, 1)

    assert a.on_message(B, delta, 2) == []
    assert a.lookup("k") is None


def test_late_gossip_of_an_earlier_incarnation_is_dropped() -> None:
    a, old = joined(A, B)
    old.register("k", pid(B, 1), None, now_ms=0)
    late = [old.flush()[0].message, old.on_tick(DIGEST_MS)[0].message]
    a.on_node_down(B, 1)
    new = replica(B, incarnation=2)
    join(a, new, now_ms=2)
    new.register("l", pid(B, 1, incarnation=2), None, now_ms=2)
    deliver(new, a, new.flush())

    for message in late:
        deliver(a, new, a.on_message(B, message, 3), 3)

    assert a.lookup("k") is None
    assert a.lookup("l") == (pid(B, 1, incarnation=2), None)


def test_restart_when_only_the_replica_restarts_then_its_earlier_entries_leave() -> None:
    a, old = joined(A, B)
    old.register("k", pid(B, 1), None, now_ms=0)
    deliver(old, a, old.flush())
    new = UniqueNames(pid(B, 99))
    new.register("l", pid(B, 2), None, now_ms=1)

    deliver(new, a, new.on_node_up(A, 1), 1)

    assert a.lookup("k") is None
    assert a.lookup("l") == new.lookup("l") == (pid(B, 2), None)
    assert new.on_message(A, StreamHello(a.me), 1) == []


def test_replica_down_when_it_stopped_gracefully_then_its_entries_leave_at_once() -> None:
    a, old = joined(A, B)
    old.register("k", pid(B, 1), None, now_ms=0)
    deliver(old, a, old.flush())

    assert a.on_replica_down(pid(C, 0), is_final=True, now_ms=1) == []
    assert a.on_replica_down(pid(B, 99), is_final=True, now_ms=1) == []
    assert a.lookup("k") is not None
    a.on_replica_down(old.me, is_final=True, now_ms=1)

    assert a.lookup("k") is None
    new = UniqueNames(pid(B, 99))
    new.register("l", pid(B, 2), None, now_ms=2)
    deliver(new, a, new.on_node_up(A, 2), 2)
    assert a.lookup("l") == (pid(B, 2), None)


def test_replica_down_when_it_crashed_then_its_entries_stay_for_a_while() -> None:
    a, old = joined(A, B)
    old.register("k", pid(B, 1), None, now_ms=0)
    deliver(old, a, old.flush())

    a.on_replica_down(old.me, is_final=False, now_ms=1)
    a.on_tick(SUCCESSOR_MS)
    assert a.lookup("k") == (pid(B, 1), None)
    a.on_tick(SUCCESSOR_MS + DIGEST_MS)
    assert a.lookup("k") is None


def test_replica_down_when_the_next_one_has_the_same_entries_then_they_never_leave() -> None:
    a, old = joined(A, B)
    old.register("k", pid(B, 1), None, now_ms=0)
    deliver(old, a, old.flush())
    a.on_replica_down(old.me, is_final=False, now_ms=1)
    new = UniqueNames(pid(B, 99))
    new.register("k", pid(B, 1), None, now_ms=2)
    for number in range(PART_ENTRIES_MAX):
        new.register(number, pid(B, 1), None, now_ms=2)
    effects = new.on_node_up(A, 2) + new.on_message(A, StreamHello(a.me), 2)

    for part in [effect for effect in in_parts(effects) if isinstance(effect, Send)]:
        assert a.lookup("k") is not None
        a.on_message(B, part.message, 2)
    while a.backlog:
        a.backlog.next_step()

    a.on_tick(2 * SUCCESSOR_MS)
    assert a.count() == PART_ENTRIES_MAX + 1


def test_fetch_when_it_comes_2000_times_then_one_snapshot_answers_them() -> None:
    a, _ = joined(A, B)
    a.register("k", pid(A, 1), None, now_ms=0)

    answers = [effect for _ in range(2_000) for effect in a.on_message(B, StreamFetch(a.me, -1), 1)]

    assert len(answers) == 1
    assert len(a.on_message(B, StreamFetch(a.me, -1), 1 + DIGEST_MS)) == 1


def test_message_when_it_is_unknown_then_it_is_ignored() -> None:
    a, _ = joined(A, B)

    assert a.on_message(B, "noise", 0) == []
    assert a.on_message(C, StreamDigest(pid(C, 0), 1, 1), 0) == []


def test_digest_waits_for_unsent_writes_so_nothing_is_fetched() -> None:
    a, b = joined(A, B)
    for number in range(FLUSH_CHANGES_MAX + 1):
        a.register(number, pid(A, 1), None, now_ms=0)

    tick = a.on_tick(DIGEST_MS)
    assert a.has_unsent and not any(isinstance(effect.message, StreamDigest) for effect in tick)
    answers = [answer for effect in tick + a.flush() for answer in b.on_message(A, effect.message, DIGEST_MS)]

    assert answers == [] and not a.has_unsent
    while b.backlog:
        b.backlog.next_step()
    assert b.count() == FLUSH_CHANGES_MAX + 1


def test_backlog_of_a_lost_node_finishes_under_a_stream_of_deltas() -> None:
    a, b, c = joined(A, B, C)
    for number in range(2_000):
        c.register(f"lost {number}", pid(C, 1), None, now_ms=0)
    deliver(c, a, c.flush())
    a.on_node_down(C, 0)

    for number in range(100):
        b.register(number, pid(B, 1), None, now_ms=0)
        a.on_message(B, b.flush()[0].message, 0)
        if number % 10 == 0:
            a.backlog.next_step()

    assert not a.backlog
    assert sorted(a.keys_of(pid(B, 1))) == list(range(100)) and a.count() == 100


def greeted_with(values: list[bytes | None]) -> tuple[UniqueNames, UniqueNames, list[Effect]]:
    """Return a writer with a name for each value, a reader, and the writer's answer to its hello."""
    a, b = replica(A), replica(B)
    for number, value in enumerate(values):
        a.register(f"k{number}", pid(A, 1), value, now_ms=0)
    while a.has_unsent:
        a.flush()
    a.on_node_up(B, 0)
    b.on_node_up(A, 0)
    return a, b, a.on_message(B, StreamHello(b.me), 0)


def test_changes_during_a_snapshot_follow_it_and_are_not_pushed() -> None:
    a, b, answer = greeted_with([None] * 300)
    for number in range(LOG_CHANGES_MIN):
        a.register(number, pid(A, 2), None, now_ms=0)
        a.unregister(number, pid(A, 2))
        a.flush()
    a.register("last", pid(A, 2), None, now_ms=0)
    a.flush()
    assert a.readers() == () and not b.has_copy_of(A)

    for effect in in_parts(answer[2:]):
        b.on_message(A, effect.message, 0)
    while b.backlog:
        b.backlog.next_step()

    assert a.readers() == (B,) and b.has_copy_of(A)
    assert b.view == a.view


def test_changes_that_wait_behind_a_snapshot_are_bounded() -> None:
    a, _, answer = greeted_with([None] * 300)
    value = bytes(1024 * 1024)
    for number in range(100):
        a.register(number, pid(A, 2), value, now_ms=0)
        a.flush()

    deltas = [effect for effect in in_parts(answer[2:]) if isinstance(effect.message, StreamDelta)]

    assert len(deltas) == PUSHED_BYTES_MAX // len(value) - 1


def test_a_part_of_a_snapshot_is_short_unless_it_has_one_entry() -> None:
    a, b, answer = greeted_with([bytes(200_000) if number % 97 == 5 else bytes(number * 10) for number in range(500)])
    effects = list(in_parts(answer[2:]))

    assert all(len(each.message.entries) == 1 or len(encode(each.message)) < PART_BYTES_MAX for each in effects)
    deliver(a, b, effects)
    assert b.view == a.view
