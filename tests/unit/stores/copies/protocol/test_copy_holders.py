"""The holders of copies while nodes come and go."""

from tests.support.protocols.core_network import CoreNetwork
from zmqcluster.core import HashRing
from zmqcluster.ids import Pid
from zmqcluster.stores.copies.protocol.copy_holders import CopyHolders
from zmqcluster.stores.copies.protocol.replicated_copies import ReplicatedCopies

NODES = ("a@one:1", "b@one:2", "c@two:1", "d@two:2")
NEWCOMER = "e@three:1"
NAMES = [f"donor{number}" for number in range(100)]


def holders_with(*peers: str) -> CopyHolders:
    holders = CopyHolders(NODES[0])
    for peer in peers:
        holders.add(peer, is_holder=True)
    return holders


def test_digests_are_those_of_the_last_release() -> None:
    assert holders_with(*NODES[1:]).digest() == HashRing(NODES).digest() ^ 0x5350_5245_4144
    assert holders_with(NODES[1]).digest() == HashRing(NODES[:2]).digest()


def test_hidden_node_on_another_host_does_not_change_the_holders() -> None:
    holders = holders_with(NODES[1])
    holders.add(NEWCOMER, is_holder=False)
    assert holders.digest() == holders_with(NODES[1]).digest()


def new_core(me: Pid) -> ReplicatedCopies:
    return ReplicatedCopies(me.node, me.incarnation)


def test_nodes_with_different_holders_never_both_drop_a_row() -> None:
    """The newcomer reaches only some of the others, as while it joins."""
    for seed in range(10):
        network = CoreNetwork((*NODES, NEWCOMER), new_core, seed)
        for node in NODES:
            network.start(node)
        network.run(200)
        for core in network.cores.values():  # as in the middle of a transfer: more nodes have a row than need it
            core.table.put([("donors", name, 1, "writer", 1, b"state", None) for name in NAMES])
        network.cut([NEWCOMER], [NODES[1], NODES[3]])
        network.start(NEWCOMER)
        network.perform(NODES[1], network.cores[NODES[1]]._transfer.repeat())
        network.perform(NODES[3], network.cores[NODES[3]]._transfer.repeat())
        for _ in range(150):
            network.run(4)
            for name in NAMES:
                assert sum(("donors", name) in core.table.rows for core in network.cores.values()) >= 2
