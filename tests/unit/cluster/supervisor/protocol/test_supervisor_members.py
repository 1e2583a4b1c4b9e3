"""Members of a cluster supervisor."""

from tests.support.protocols.cluster_supervisors import A, B, C, replica
from zmqcluster.cluster.supervisor.protocol.membership import SupervisorMembers


def test_join_when_the_node_has_a_new_replica_then_the_earlier_one_is_gone() -> None:
    members = SupervisorMembers(replica(A))
    members.join(replica(B))
    members.join(replica(C))
    members.on_report(B, (replica(C),))

    members.leave(C)
    assert members.is_alive(replica(C))  # B reaches it
    members.join(replica(C, start=2))
    assert not members.is_alive(replica(C))
    assert members.nodes == (A, B, C)
    assert not members.leave(A)
