"""The replicated table of child records. Its laws are in tests/property/test_cluster_supervisor_property.py."""

import gc
from copy import replace

import pytest

from tests import reference
from tests.support.protocols.cluster_supervisors import A, B, record, replica
from zmqcluster.cluster.supervisor.handle import ChildState
from zmqcluster.cluster.supervisor.protocol.child_listing import list_children
from zmqcluster.cluster.supervisor.protocol.child_record import TERMINATED
from zmqcluster.cluster.supervisor.protocol.replicated_table import BUCKETS_COUNT, TOMBSTONE_MS, ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.staggered_growth import add_item


def test_merge_then_it_returns_the_record_that_the_child_has_now() -> None:
    table, first = ReplicatedTable(), record("x", replica(A))

    assert table.merge(first, 0) is first
    assert table.merge(first, 0) is None
    assert table.merge(later := replace(first, version=2), 0) is later
    assert (table.children, table.by_owner) == ({"x": later}, {replica(A): {"x": None}})


def test_merge_all_then_it_returns_the_changed_ids_and_what_was_known_before() -> None:
    table, x, y = ReplicatedTable(), record("x", replica(A)), record("y", replica(A))
    table.merge(x, 0)
    table.merge(y, 0)
    later, late = replace(x, version=2), replace(y, version=0)

    assert table.merge_all([later, late, record("z", replica(B))], 0) == (["x", "z"], [(x, later, later), (y, late, y)])


def test_buckets_then_each_is_the_sum_of_the_checksums_of_its_living_children() -> None:
    table, expected = ReplicatedTable(), [0] * BUCKETS_COUNT
    for number in range(200):
        child = record(f"child {number}", replica(A), created_ms=7, version=number)
        table.merge(replace(child, version=number + 1), 0)
        if number % 2:
            table.merge(child.as_ended(TERMINATED, replica(A), 9), 0)
        else:
            fields = (child.id, 7, 0, 1, replica(A), number + 1)
            expected[reference.hash64(child.id) >> 58] += reference.hash64(reference.encode(fields))

    assert table.buckets == [total % (1 << 64) for total in expected]
    assert table.digest() == reference.hash64(b"".join(total.to_bytes(8, "big") for total in table.buckets))
    theirs = [total + (number in (3, 9)) for number, total in enumerate(table.buckets)]
    some = {child.id for child in table.differing_records(theirs)}
    assert some == {child_id for child_id in table.children if reference.hash64(child_id) >> 58 in (3, 9)}


def test_list_children_then_the_garbage_collector_has_nothing_to_look_at_and_runs_on() -> None:
    table = ReplicatedTable()
    for number in range(1_000):
        table.merge(record(f"child {number}", replica(A)), 0)

    children = list_children(table.children, {})

    assert len(children) == 1_000 and not any(map(gc.is_tracked, children))
    assert gc.isenabled()


def test_listing_has_a_pid_only_while_running_and_a_problem_only_while_down() -> None:
    table, process = ReplicatedTable(), replica(A)
    for state in ("running", "stopping", "failed", "waiting"):
        table.merge(record(state, replica(A)).next_version(state, process), 0)

    children = list_children(table.children, {}, ChildState, dict.fromkeys(["running", "failed"], "no disk"))

    assert [(child.id, child.node, child.pid, child.why) for child in children] == [
        ("failed", A, None, "no disk"),
        ("running", A, process, ""),
        ("stopping", A, None, ""),
        ("waiting", A, None, ""),
    ]
    assert not any(map(gc.is_tracked, children))


def test_take_over_then_the_table_continues_with_all_records() -> None:
    before, table = ReplicatedTable(), ReplicatedTable()
    before.merge(record("x", replica(A), created_ms=5), 1)
    before.merge(record("y", replica(A)).as_ended(TERMINATED, replica(A), 8), 2)
    buckets, digest = before.buckets, before.digest()

    table.take_over(before)

    assert (sorted(table.children), table.tombstones, table.buckets) == (["x", "y"], {"y": 2}, buckets)
    assert (table.digest(), table.created_ms_max, table.end_ms_max) == (digest, 5, 8)


def test_add_item_when_some_take_two_places_then_the_dict_has_nothing_else() -> None:
    items: dict[int, str] = {}

    for number in (*range(20), *range(20)):
        add_item(items, number, f"{number}", 3)

    assert items == {number: f"{number}" for number in range(20)}


def test_drop_tombstones_when_a_child_ended_long_ago_then_its_record_is_dropped() -> None:
    table = ReplicatedTable()
    table.merge(record("x", replica(A)).as_ended(TERMINATED, replica(A), 5), 5)
    table.merge(record("y", replica(A)), 5)

    table.drop_tombstones(TOMBSTONE_MS + 4)
    assert sorted(table.children) == ["x", "y"]
    table.drop_tombstones(TOMBSTONE_MS + 5)
    assert sorted(table.children) == ["y"]


def test_digest_when_only_one_table_has_a_tombstone_then_equal() -> None:
    tables = ReplicatedTable(), ReplicatedTable()
    for table in tables:
        table.merge(record("y", replica(A)), 5)
    tables[0].merge(record("x", replica(A)), 5)
    tables[0].merge(record("x", replica(A)).as_ended(TERMINATED, replica(A), 6), 6)

    assert tables[0].digest() == tables[1].digest()


def test_drop_tombstones_when_there_are_too_many_then_the_oldest_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.replicated_table.TOMBSTONES_MAX", 10)
    table = ReplicatedTable()
    last = record("x", replica(A)).as_ended(TERMINATED, replica(A), 5)
    for number in range(13):
        table.merge(replace(last, id=str(number)), 5)

    table.drop_tombstones(6)

    assert sorted(table.children) == sorted(str(number) for number in range(3, 13))
