"""Unique names under faults: laws of merging, and a model of their holders through cuts, crashes and restarts."""

from operator import itemgetter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.protocols.core_network import work_in
from tests.support.protocols.map_model import FAULTS, NODES, PLANTED_BUGS, MapModel, fails_with
from zmqcluster.cluster.registry.protocol.unique_names import Conflict, UniqueNames, precedence
from zmqcluster.errors import AlreadyRegistered
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Broadcast
from zmqcluster.network.protocol.replication.change_stream import ChangeStream
from zmqcluster.network.protocol.replication.entries import PID, VALUE, Entry
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.network.protocol.replication.replication_messages import StreamDelta, StreamSnapshot

KEYS = ("k", "l", 1, 1.0, ("m", True))

# --- laws

Message = tuple[str, StreamDelta | StreamSnapshot]


def histories(changes: list[tuple[int, int, bool]]) -> tuple[list[Message], dict[Any, Entry]]:
    """Let three writers put and drop keys; return all their messages, and the view that follows."""
    writers = [ChangeStream(Pid(node, 1, 0)) for node in NODES[1:]]
    sent: list[Message] = []
    for time, (writer, key, is_put) in enumerate(changes):
        stream, name = writers[writer], f"k{key}"
        if is_put:
            stream.put((name, Pid(stream.pid.node, 1, time), None, time // 2, 0))
        elif name in stream.entries.by_key:
            stream.drop(name)
        sent += [(stream.pid.node, delta) for delta in stream.unsent()]
        if time % 5 == 0:
            sent += [(stream.pid.node, part) for part in stream.snapshot()]
    # The last snapshots carry every change, whichever messages are lost.
    sent += [(stream.pid.node, part) for stream in writers for part in stream.snapshot()]
    written = [stream.entries.by_key for stream in writers]
    names = sorted({name for entries in written for name in entries})
    first = {n: min((entries[n] for entries in written if n in entries), key=precedence) for n in names}
    return sent, first


@settings(max_examples=100)
@given(
    changes=st.lists(st.tuples(st.integers(0, 2), st.integers(0, 3), st.booleans()), max_size=30),
    order=st.randoms(use_true_random=False),
)
def test_merge_when_messages_come_in_any_order_and_number_then_the_view_is_the_same(changes: Any, order: Any) -> None:
    sent, expected = histories(changes)
    received = sent + order.sample(sent, len(sent) // 2)
    order.shuffle(received)
    reader = UniqueNames(Pid(NODES[0], 1, 0))
    for node in NODES[1:]:
        reader.on_node_up(node, 0)

    for node, message in received:
        reader.on_message(node, message, 0)

    assert reader.view == expected


# --- the model

STEPS = ("register", "register", "register", "unregister", *FAULTS)


class Names(MapModel):
    """``held`` has, for each node, the keys that its processes have registered and still hold."""

    build, steps = UniqueNames, STEPS

    def __init__(self, seed: int) -> None:
        self.lost: list[Pid] = []
        self.is_choosing, self.is_watched = bool(seed & 1), bool(seed & 2)
        super().__init__(seed)

    def on_event(self, node: str, conflict: Any) -> None:
        assert isinstance(conflict, Conflict)
        if conflict.loser in self.lost:
            return  # it has ended because of another of its keys
        assert self.held[node].pop(tagged(conflict.key)) == conflict.loser
        assert conflict.winner.node != node
        self.lost.append(conflict.loser)
        self.end(node, conflict.loser)

    def end(self, node: str, pid: Pid) -> None:
        self.held[node] = {tag: holder for tag, holder in self.held[node].items() if holder != pid}
        self.network.perform(node, self.core(node).remove_pid(pid))
        assert not self.core(node).is_holder(pid)

    def start(self, node: str) -> None:
        core = self.network.start(node)
        core.attach_driver(greatest_value if self.is_choosing else None, has_listeners=self.is_watched)
        self.held[node] = {}

    def flush(self, node: str) -> None:
        self.network.perform(node, self.core(node).flush())

    # --- steps

    def register(self) -> None:
        node, key = self.some_node(), self.random.choice(KEYS)
        pid = self.new_pid(node)
        if self.held[node] and self.random.random() < 0.4:
            pid = self.random.choice(list(self.held[node].values()))
        try:
            self.core(node).register(key, pid, self.process_count, self.network.now_ms + self.skew_ms(node))
        except AlreadyRegistered as error:
            assert self.core(node).lookup(key) == (error.pid, self.core(node).lookup(key)[1])
        else:
            self.held[node][tagged(key)] = pid
            assert self.core(node).lookup(key) == (pid, self.process_count)
        self.flush(node)

    def unregister(self) -> None:
        node = self.some_node()
        if self.held[node]:
            tag = self.random.choice(sorted(self.held[node]))
            pid = self.held[node].pop(tag)
            self.core(node).unregister(next(key for key in KEYS if tagged(key) == tag), pid)
            self.flush(node)

    def die(self) -> None:
        node = self.some_node()
        if self.held[node]:
            self.end(node, self.random.choice(list(self.held[node].values())))
            self.flush(node)

    @staticmethod
    def skew_ms(node: str) -> int:
        return 10_000 * NODES.index(node)

    # --- the end of a run

    def check(self) -> None:
        expected = {tag: pid for node in self.running() for tag, pid in self.held[node].items()}
        assert sum(len(held) for held in self.held.values()) == len(expected), "two processes hold one key"
        for node in self.running():
            core = self.core(node)
            seen = {tagged(key): found[0] for key in KEYS if (found := core.lookup(key)) is not None}
            assert seen == expected, node
            assert core.count() == len(expected)
            self.check_changes(core)
        assert len(set(self.lost)) == len(self.lost)

    def check_changes(self, core: UniqueNames) -> None:
        """Check that the changes, which the listeners get, lead to the present view: each once, and in order."""
        known: dict[Key, Pid] = {}
        for name, before, after in core.changes:
            assert known.pop(name, None) == (before and before[PID])
            if after is not None:
                known[name] = after[PID]
        assert not self.is_watched or known == {name: entry[PID] for name, entry in core.view.items()}


def greatest_value(name: Key, first: Entry, second: Entry) -> Pid | None:
    """Choose the process that registered with the greatest number."""
    chosen: Pid = max(first, second, key=itemgetter(VALUE))[PID]
    return chosen


def tagged(key: Any) -> str:
    return repr(key)


@pytest.mark.parametrize("step_items", [1_000, 1])
@settings(max_examples=150)
@given(seed=st.integers(0, 2**32), steps=st.lists(st.sampled_from(STEPS), max_size=40))
def test_names_when_the_network_fails_and_heals_then_every_node_sees_each_holder(
    step_items: int, seed: int, steps: list[str]
) -> None:
    with work_in(step_items):
        Names(seed).run(steps)


def test_names_when_one_seed_runs_twice_then_it_runs_the_same() -> None:
    def trace(seed: int) -> list[str]:
        names, lines = Names(seed), []
        for step in STEPS * 6:
            getattr(names, step)()
            lines.append(f"{step} {[sorted(map(repr, core.view.items())) for core in names.network.cores.values()]}")
        return lines

    assert trace(7) == trace(7)


# --- the model fails on planted bugs


def test_model_when_the_loser_keeps_its_entry_then_it_fails(monkeypatch: Any) -> None:
    assert fails_with(monkeypatch, Names, "_lose", lambda self, name, ours: Broadcast(None))


@pytest.mark.parametrize(("name", "bug"), PLANTED_BUGS)
@pytest.mark.always
def test_model_fails_on_a_bug_of_replication(monkeypatch: Any, name: str, bug: Any) -> None:
    assert fails_with(monkeypatch, Names, name, bug)
