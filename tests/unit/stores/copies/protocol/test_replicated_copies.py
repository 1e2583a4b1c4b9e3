"""Answers of the holders of copies when one of them is lost."""

from typing import Any

from tests.support.protocols.core_network import CoreNetwork
from zmqcluster.network.protocol.effects import Effect, Respond, Send
from zmqcluster.stores.copies.protocol.replicated_copies import ReplicatedCopies
from zmqcluster.stores.copies.protocol.rows import REVISION, STATE, Key, Row

NODES = ("a@h", "b@h", "c@h", "d@h")
KEY: Key = ("donors", "aisha")
SEEDS_COUNT = 20


def answer_after_a_loss(seed: int) -> tuple[Any, bytes | None]:
    """Save twice on one node. The first holder is lost before its second answer, and a copy elsewhere saves too.

    Return the second answer, and what the other copy has loaded.
    """
    network: CoreNetwork[ReplicatedCopies] = CoreNetwork(NODES, lambda me: ReplicatedCopies(me.node), seed)
    replies: dict[str, Any] = {}

    def take(_: str, effect: Effect) -> None:
        assert isinstance(effect, Respond)
        replies[effect.ref] = effect.value

    def ask(node: str, request: str, ref: str, content: Any) -> None:
        network.perform(node, getattr(network.cores[node].client, request)(ref, [content], network.now_ms))

    def wait_for(ref: str) -> Any:
        while ref not in replies:
            network.run(1)
        return replies[ref]

    def save(node: str, ref: str, loaded: list[Row], state: bytes) -> None:
        ask(node, "save", ref, (KEY, node, loaded[0][REVISION], 1, state, None))

    network.on_effect = take
    for name in NODES:
        network.start(name)
    network.run(300)
    first_holder = network.cores["a@h"]._holders.holders_of(KEY[1])[0]
    node, other = [name for name in NODES if KEY not in network.cores[name].table.rows and name != first_holder][:2]
    ask(node, "load", "loaded", KEY)
    save(node, "first", wait_for("loaded"), b"1")
    assert wait_for("first") == [True]
    save(node, "second", replies["loaded"], b"2")
    while network.cores[first_holder].table.rows[KEY][STATE] != b"2":
        network.run(1)
    network.run(seed % 20)
    network.crash(first_holder)
    ask(other, "load", "found", KEY)
    found: list[Row] = wait_for("found")
    save(other, "other", found, b"3")
    return wait_for("second"), found[0][STATE]


def test_kept_change_is_never_reported_unsaved_when_a_holder_is_lost() -> None:
    answers = [answer_after_a_loss(seed) for seed in range(SEEDS_COUNT)]
    assert ([False], b"2") not in answers
    assert ([None], b"2") in answers


def test_node_without_copies_reads_the_rows_of_a_sole_holder() -> None:
    """A command is such a node. Its own empty answer must not replace that of the holder."""
    holder = ReplicatedCopies("a@h")
    command = ReplicatedCopies("command@h", is_holder=False)
    cores = {"a@h": holder, "command@h": command}
    replies: dict[str, Any] = {}

    def perform(*batches: tuple[str, list[Effect]]) -> None:
        pending = [(node, effect) for node, effects in batches for effect in effects]
        for node, effect in pending:
            if isinstance(effect, Send):
                pending += [(effect.peer, each) for each in cores[effect.peer].on_message(node, effect.message, 0)]
            elif isinstance(effect, Respond):
                replies[effect.ref] = effect.value

    row = (*KEY, 1, "writer", 1, b"state", None)
    holder.table.put([row])
    perform(("a@h", holder.on_node_up("command@h", 0, is_holder=False)), ("command@h", command.on_node_up("a@h", 0)))
    for now_ms in range(0, 60_000, 1_000):
        perform(*((name, core.on_tick(now_ms)) for name, core in cores.items()))
    assert command._holders.are_settled()
    perform(("command@h", command.client.next_rows("all", KEY[0], "", 60_000)))
    perform(("command@h", command.client.load("one", [KEY], 60_000)))
    assert replies == {"all": ([row], None), "one": [row]}
