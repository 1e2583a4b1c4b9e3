"""The rule for the second holder, and its change when a node of 0.3 comes or goes."""

from __future__ import annotations

from typing import Any

from tests.support.core_network import CoreNetwork
from zmqcluster.ids import Pid
from zmqcluster.protocol.effects import Effect, Send
from zmqcluster.stores.copies.protocol.copy_holders import CopyHolders
from zmqcluster.stores.copies.protocol.copy_messages import MemberView
from zmqcluster.stores.copies.protocol.replicated_copies import ReplicatedCopies

NODES = ("a@one:1", "b@one:2", "c@two:1", "d@two:2")
OLD = "old@three:1"
NAMES = [f"donor{number}" for number in range(100)]


def holders_with(*peers: str, old: str = "") -> CopyHolders:
    holders = CopyHolders(NODES[0])
    for peer in peers:
        holders.add(peer, is_holder=True, spreads=peer != old)
    return holders


def test_digests_differ_if_the_rules_choose_different_holders() -> None:
    assert holders_with(*NODES[1:]).digest() != holders_with(*NODES[1:], old=NODES[1]).digest()
    assert holders_with(NODES[2], OLD).digest() == holders_with(NODES[2], OLD, old=OLD).digest()


def test_hidden_node_of_the_last_release_does_not_change_the_rule() -> None:
    holders = holders_with(*NODES[1:])
    holders.add(OLD, is_holder=False, spreads=False)
    assert holders.digest() == holders_with(*NODES[1:]).digest()


def test_old_node_that_leaves_counts_until_it_is_gone() -> None:
    holders = holders_with(*NODES[1:], OLD, old=OLD)
    holders.retire(OLD)
    assert not holders.may_spread()
    assert holders.remove(OLD)
    assert holders.digest() == holders_with(*NODES[1:]).digest()


class MixedCopies(ReplicatedCopies):
    """The node ``OLD`` has no capability to spread copies."""

    def on_node_up(self, peer: str, now_ms: int, **_: Any) -> list[Effect]:
        return super().on_node_up(peer, now_ms, spreads=OLD not in (peer, self._holders.me))


def new_core(me: Pid) -> MixedCopies:
    return MixedCopies(me.node, me.incarnation)


def test_nodes_with_different_rules_never_both_drop_a_row() -> None:
    """The old node reaches only some of the others, as while it joins."""
    for seed in range(10):
        network = CoreNetwork((*NODES, OLD), new_core, seed)
        for node in NODES:
            network.start(node)
        network.run(200)
        for core in network.cores.values():  # as in the middle of a transfer: more nodes have a row than need it
            core.table.put([("donors", name, 1, "writer", 1, b"state", None) for name in NAMES])
        network.cut([OLD], [NODES[1], NODES[3]])
        network.start(OLD)
        network.perform(NODES[1], network.cores[NODES[1]]._transfer.repeat())
        network.perform(NODES[3], network.cores[NODES[3]]._transfer.repeat())
        for _ in range(150):
            network.run(4)
            for name in NAMES:
                assert sum(("donors", name) in core.table.rows for core in network.cores.values()) >= 2


def test_old_node_is_told_of_a_loss_in_its_own_format_and_doubts_every_missing_row() -> None:
    network = CoreNetwork((*NODES, "e@three:2"), new_core, 1)
    for node in network.names:
        network.start(node)
    network.run(300)
    network.crash(NODES[1])
    network.crash(NODES[2])
    core = network.cores[NODES[0]]
    core.on_node_down(NODES[1], network.now_ms)
    core.on_node_down(NODES[2], network.now_ms)
    sent = [effect for effect in core.on_node_up(OLD, network.now_ms) if isinstance(effect, Send)]
    [view] = [each.message for each in sent if each.peer == OLD and isinstance(each.message, MemberView)]
    assert ([], [NODES[1], NODES[2]]) in view.losses
    assert {len(loss) for loss in view.losses} == {2}
