"""Shards are spread evenly, and few of them move when a node joins."""

from collections import Counter

import pytest

from tests.support.protocols.cluster_supervisors import SPEC, A, B, C, among, record, replica, starts
from zmqcluster.cluster.supervisor.protocol.placement import Uniform, node_of_shard, shard_id
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate


def spread(count, nodes_count, host):
    members = tuple(sorted(f"n{number}@{host}" for number in range(nodes_count)))
    return [node_of_shard(shard_id(number, count), members) for number in range(count)]


@pytest.mark.parametrize("host", ["127.0.0.1", "orders.internal", "10.0.0.7"])
@pytest.mark.parametrize(("count", "nodes_count"), [(1024, 3), (1024, 8), (2500, 16)])
def test_no_node_has_much_more_than_its_share_and_a_join_moves_little_else(count, nodes_count, host):
    before, after = spread(count, nodes_count, host), spread(count, nodes_count + 1, host)
    assert max(Counter(before).values()) <= 1.05 * count / nodes_count
    joiner = f"n{nodes_count}@{host}"
    assert sum(old != new != joiner for old, new in zip(before, after, strict=True)) <= 0.05 * count


@pytest.mark.parametrize(("count", "nodes_count"), [(1, 1), (1, 5), (3, 40), (1025, 2)])
def test_each_shard_has_a_node(count, nodes_count):
    assert None not in spread(count, nodes_count, "host")


@pytest.mark.parametrize("rest", ["", "7", "x/8", "8/8", "07/8", "7/0", "-1/8", "1/2/8", "9" * 20 + "/8"])
def test_other_child_with_the_prefix_is_left_to_the_ring(rest):
    assert node_of_shard(f"zmqcluster.shard:{rest}", ("a@host",)) is None


def begun_by(node, peers, ids):
    """Ask a replica for each shard. Return the nodes of those whose life it has begun."""
    core = among(*peers, node=node, placement=Uniform())
    started = [start.id for child_id in ids for start in starts(core.ensure(child_id, SPEC, "caller", 0, 0))]
    return dict.fromkeys(started, node) | {each.id: each.owner.node for each in core.table.children.values()}


@pytest.mark.parametrize("count", [64, 1024])
def test_two_nodes_that_see_different_members_do_not_both_begin_a_shard(count):
    ids = [shard_id(number, count) for number in range(count)]
    begun = [begun_by(A, [B, C], ids), begun_by(B, [A], ids)]
    assert all(begun) and not begun[0].keys() & begun[1].keys()
    members = tuple(sorted([A, B, C]))
    assert all(node == node_of_shard(child_id, members) for child_id, node in begun[0].items())


def test_node_of_the_ring_hands_over_the_new_shards_above_its_share():
    ids, members = [shard_id(number, 1024) for number in range(1024)], (A, B, C)
    begun = {node: begun_by(node, [each for each in members if each != node], ids) for node in members}
    assert any(host != node for node, hosts in begun.items() for host in hosts.values())
    assert begun[A] | begun[B] | begun[C] == {child_id: node_of_shard(child_id, members) for child_id in ids}


def test_node_that_has_begun_to_leave_passes_on_a_shard_that_is_handed_to_it():
    leaving, given = among(B, C), record(shard_id(0, 8), replica(B)).given_to(replica(A), 0)
    leaving.leave(0)
    effects = leaving.on_message(B, ChildrenUpdate(1, [given]), 0)
    assert not starts(effects) and leaving.table.children[given.id].owner.node in (B, C)
    assert {each.peer for each in effects if type(getattr(each, "message", None)) is ChildrenUpdate} == {B, C}
