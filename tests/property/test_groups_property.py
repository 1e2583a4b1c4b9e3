"""Groups and presences under faults: a model of the members, and of the events of their monitors."""

from collections import Counter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.protocols.core_network import work_in
from tests.support.protocols.map_model import FAULTS, PLANTED_BUGS, MapModel, fails_with
from zmqcluster.cluster.groups.protocol.memberships import Joined, Left, Memberships
from zmqcluster.cluster.groups.protocol.presences import PresenceDiff, Presences, Tracked
from zmqcluster.ids import Ref
from zmqcluster.network.protocol.effects import Effect
from zmqcluster.network.protocol.replication.stream_copy import StreamCopy

GROUPS = ("g", "h", 1, 1.0, ("m", True))
STEPS = ("join", "join", "join", "leave", *FAULTS)


class Model(MapModel):
    """What the models of groups and presences share. ``held`` has a Counter for each node."""

    steps = STEPS

    def start(self, node: str) -> None:
        super().start(node)
        self.held[node] = Counter()

    def perform(self, node: str, effects: list[Effect]) -> None:
        """Perform ``effects`` as the driver does, and flush now or later."""
        self.network.perform(node, effects)
        if self.random.random() < 0.7:
            self.network.perform(node, self.core(node).flush())

    def some_held(self, node: str) -> Any:
        held = sorted(self.held[node], key=repr)
        return self.random.choice(held) if held else None

    def die(self) -> None:
        node = self.some_node()
        if held := self.some_held(node):
            pid = held[-1]
            self.held[node] = Counter({each: count for each, count in self.held[node].items() if each[-1] != pid})
            self.perform(node, self.core(node).remove_pid(pid))
            assert not self.core(node).is_holder(pid)

    def expected(self) -> Counter[Any]:
        return sum((self.held[node] for node in self.running()), Counter())


class GroupsModel(Model):
    """Members are (group, process); each node has a monitor of all groups and one of the first."""

    build = Memberships

    def start(self, node: str) -> None:
        super().start(node)
        self.known = getattr(self, "known", {})
        watcher, core = self.new_pid(node), self.core(node)
        scope, first = Ref(node, 1, 1), Ref(node, 1, 2)
        assert core.monitor_scope(scope, watcher) == {} and core.monitor(first, GROUPS[0], watcher) == []
        self.known[scope], self.known[first] = Counter(), Counter()

    def on_event(self, node: str, event: Joined | Left) -> None:
        assert event.ref.node == node and event.pids
        known = self.known[event.ref]
        members = Counter((repr(event.group), pid) for pid in event.pids)
        if isinstance(event, Joined):
            known.update(members)
        else:
            assert members <= known, "left who never joined"
            known.subtract(members)

    def join(self) -> None:
        node, group = self.some_node(), self.random.choice(GROUPS)
        held = self.some_held(node)
        pid = held[-1] if held and self.random.random() < 0.5 else self.new_pid(node)
        pids = [pid] * self.random.randint(1, 2)
        self.held[node][repr(group), pid] += len(pids)
        self.perform(node, self.core(node).join(group, pids))

    def leave(self) -> None:
        node = self.some_node()
        if held := self.some_held(node):
            group = next(group for group in GROUPS if repr(group) == held[0])
            has_left, effects = self.core(node).leave(group, [held[1]])
            assert has_left
            self.held[node] -= Counter([held])
            self.perform(node, effects)

    def seen(self, node: str) -> Counter[Any]:
        core = self.core(node)
        assert all(core.members(group) for group in core.groups()), "a group without members"
        return Counter((repr(group), pid) for group in GROUPS for pid in core.members(group))

    def check_events(self) -> None:
        """Check that the first members and the events since give the present members."""
        for node in self.running():
            seen = self.seen(node)
            assert +self.known[Ref(node, 1, 1)] == seen
            assert +self.known[Ref(node, 1, 2)] == Counter({k: n for k, n in seen.items() if k[0] == repr(GROUPS[0])})

    def check(self) -> None:
        for node in self.running():
            assert self.seen(node) == self.expected(), node
            core = self.core(node)
            assert Counter((repr(g), p) for g in GROUPS for p in core.local_members(g)) == self.held[node]


class PresenceModel(Model):
    """Presences are (topic, key, process)."""

    build = Presences

    def start(self, node: str) -> None:
        super().start(node)
        self.known = getattr(self, "known", {})
        self.known[node] = {}

    def on_event(self, node: str, event: PresenceDiff) -> None:
        known = self.known[node]
        assert event.joins or event.leaves
        for leaves in event.leaves.items():
            for tracked in leaves[1]:
                del known[event.topic, leaves[0], tracked]
        for joins in event.joins.items():
            for tracked in joins[1]:
                assert (event.topic, joins[0], tracked) not in known
                known[event.topic, joins[0], tracked] = None

    def join(self) -> None:
        node, topic, key = self.some_node(), self.random.choice("tu"), self.random.choice("kl")
        pid = self.new_pid(node)
        _, effects = self.core(node).track(topic, key, pid, self.process_count)
        self.held[node][topic, key, pid] = self.process_count
        self.perform(node, effects)
        if self.random.random() < 0.3:
            _, effects = self.core(node).update(topic, key, pid, lambda meta: -meta)
            self.held[node][topic, key, pid] *= -1
            self.perform(node, effects)

    def leave(self) -> None:
        node = self.some_node()
        if held := self.some_held(node):
            was_there, effects = self.core(node).untrack(*held)
            assert was_there
            del self.held[node][held]
            self.perform(node, effects)

    def seen(self, node: str) -> dict[tuple[str, str, Tracked], None]:
        core = self.core(node)
        return {(t, key, each): None for t in "tu" for key, found in core.present(t).items() for each in found}

    def check_events(self) -> None:
        for node in self.running():
            assert self.known[node] == self.seen(node)

    def check(self) -> None:
        expected = {held: meta for node in self.running() for held, meta in self.held[node].items()}
        for node in self.running():
            assert {(t, key, each.pid): each.meta for t, key, each in self.seen(node)} == expected, node


MODELS = pytest.mark.parametrize("model", [GroupsModel, PresenceModel])


@MODELS
@pytest.mark.parametrize("step_items", [1_000, 1])
@settings(max_examples=75)
@given(seed=st.integers(0, 2**32), steps=st.lists(st.sampled_from(STEPS), max_size=40))
def test_members_when_the_network_fails_and_heals_then_every_node_sees_them(
    model: type[Any], step_items: int, seed: int, steps: list[str]
) -> None:
    with work_in(step_items):
        model(seed).run(steps)


# --- the models fail on planted bugs


@MODELS
@pytest.mark.parametrize(("name", "bug"), PLANTED_BUGS)
@pytest.mark.always
def test_model_fails_on_a_bug_of_replication(monkeypatch: Any, model: type[Any], name: str, bug: Any) -> None:
    assert fails_with(monkeypatch, model, name, bug)


@MODELS
def test_model_when_a_lost_node_gives_no_events_then_it_fails(monkeypatch: Any, model: type[Any]) -> None:
    merge = model.build.merge

    def silent(self: Any, copy: StreamCopy, changes: list[Any], *, of_node: bool = False) -> list[Effect]:
        effects: list[Effect] = merge(self, copy, changes, of_node=of_node)
        return [] if of_node else effects

    assert fails_with(monkeypatch, model, "merge", silent)


def test_model_when_a_second_join_is_forgotten_then_it_fails(monkeypatch: Any) -> None:
    assert fails_with(monkeypatch, GroupsModel, "_count", lambda self, name, pid: 0)
