"""Which members of queues a publisher knows, and which of them gets a broadcast."""

import tracemalloc
from math import inf

import pytest

from zmqcluster.runtime.broadcasts.protocol import queue_table
from zmqcluster.runtime.broadcasts.protocol.notices import JOINED, LEAVING, LEFT, QueueMember
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTable


def notice(state=JOINED, *, scope="shop", subscription=1, queue="packers", topic="orders", is_pattern=False):
    return QueueMember(scope, subscription, queue, topic, is_pattern, state, None)


def table_of(*nodes: str, seed: str = "publisher") -> QueueTable:
    table = QueueTable(seed)
    for node in nodes:
        table.on_notice(node, notice())
    return table


def nodes_by_queue(table: QueueTable, topic: str = "orders", scope: str = "shop") -> dict[str, list[str]]:
    return {queue: sorted(each.node for each in members) for queue, members in table.queues_of(scope, topic).items()}


def assign(table: QueueTable) -> str:
    return table.pick(table.queues_of("shop", "orders")["packers"]).node


# --- members


def test_a_broadcast_goes_to_each_queue_with_a_member_for_its_topic() -> None:
    table = table_of("a", "b")
    table.on_notice("c", notice(queue="auditors", topic=">", is_pattern=True))
    assert nodes_by_queue(table, "orders") == {"packers": ["a", "b"], "auditors": ["c"]}
    assert nodes_by_queue(table, "refunds") == {"auditors": ["c"]}
    assert nodes_by_queue(table, "orders", scope="bank") == {}


def test_a_wildcard_in_a_plain_topic_matches_only_itself() -> None:
    table = QueueTable("publisher")
    table.on_notice("a", notice(topic="orders.*"))
    assert nodes_by_queue(table, "orders.new") == {}
    assert nodes_by_queue(table, "orders.*") == {"packers": ["a"]}


def test_queues_are_named_once_and_in_order() -> None:
    table = table_of("a", "b")
    table.on_notice("c", notice(queue="cashiers", topic="refunds"))
    table.on_notice("d", notice(scope="bank", queue="tellers"))
    assert table.queue_names("shop", "orders") == ["packers"]
    assert table.queue_names("shop", None) == ["cashiers", "packers"]
    assert [each.node for each in table.members_of("shop", "cashiers")] == ["c"]


def test_a_leaving_member_gets_nothing_new_but_still_has_its_work() -> None:
    table = table_of("a")
    assign(table)
    table.on_notice("a", notice(LEAVING))
    assert nodes_by_queue(table) == {}
    assert table.members_of("shop", "packers") == []
    assert table.queue_names("shop", None) == []
    assert [each.outstanding_count for each in table.members_on("a")] == [1]


def test_a_member_that_has_left_is_forgotten_with_its_work() -> None:
    table = table_of("a")
    assign(table)
    table.on_notice("a", notice(LEFT))
    assert table.members_on("a") == []
    assert not table.is_owed_work("a", 1)


def test_removing_a_node_returns_its_members_and_keeps_the_others() -> None:
    table = table_of("a", "b")
    table.on_notice("a", notice(subscription=2))
    assert nodes_by_queue(table) == {"packers": ["a", "a", "b"]}
    assert [each.notice.subscription for each in table.remove_node("a")] == [1, 2]
    assert nodes_by_queue(table) == {"packers": ["b"]}
    assert table.remove_node("a") == []


def test_a_member_keeps_the_earliest_time_at_which_it_joined() -> None:
    table = table_of("a")
    [member] = table.members_on("a")
    assert member.since_s == inf
    table.on_notice("a", notice(), since_s=5.0)
    table.on_notice("a", notice(LEAVING))
    assert member.since_s == 5.0


@pytest.mark.parametrize(("topics_count", "length"), [(1_000, 10), (9, 100_000)], ids=["many", "long"])
def test_topics_that_were_looked_up_take_bounded_memory(monkeypatch, topics_count: int, length: int) -> None:
    monkeypatch.setattr(queue_table, "CACHED_TOPICS_MAX", 10)
    table = table_of("a")
    tracemalloc.start()
    try:
        for number in range(topics_count):
            table.queues_of("shop", str(number).zfill(length))
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes < 50_000


# --- the choice


def test_the_member_with_the_least_outstanding_work_is_picked() -> None:
    table = table_of("a", "b")
    assert sorted(assign(table) for _ in range(6)) == ["a", "a", "a", "b", "b", "b"]
    table.on_handled("b", 1, 2)
    assert [assign(table), assign(table)] == ["b", "b"]


def test_members_that_keep_up_take_turns() -> None:
    table = table_of("a", "b", "c")
    picked = []
    for _ in range(6):
        picked.append(assign(table))
        table.on_handled(picked[-1], 1, 1)
    assert sorted(picked[:3]) == ["a", "b", "c"]
    assert picked[3:] == picked[:3]


def test_publishers_begin_with_different_members() -> None:
    first_picks = {assign(table_of("a", "b", "c", seed=f"publisher {number}")) for number in range(30)}
    assert first_picks == {"a", "b", "c"}


def test_work_is_outstanding_until_all_of_it_is_handled() -> None:
    table = table_of("a")
    assign(table)
    assign(table)
    table.on_handled("a", 1, 1)
    assert table.is_owed_work("a", 1)
    table.on_handled("a", 1, 1)
    assert not table.is_owed_work("a", 1)


def test_work_of_an_earlier_session_earns_no_credit() -> None:
    table = table_of("a")
    table.on_handled("a", 1, 100)
    table.on_handled("unknown", 1, 100)
    assign(table)
    assert table.is_owed_work("a", 1)
