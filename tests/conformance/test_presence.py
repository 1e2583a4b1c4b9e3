"""Presence behaves as Phoenix.Presence."""

import asyncio
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest

from tests.support.bus.chat_scopes import chat, on_one_node, online, subscriber
from tests.support.bus.group_simulation import HEAL_MS, PUSH_MS, end, member, nodes, settle
from tests.support.running import run
from zmqcluster.cluster.groups.presence import Presence
from zmqcluster.cluster.groups.protocol.presences import PresenceDiff, Tracked
from zmqcluster.core import call
from zmqcluster.errors import (
    AlreadyTracked,
    ConfigError,
    EncodeError,
    NoProcessError,
    NotTracked,
)
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.process import exit, forever, receive, self, spawn, whereis
from zmqcluster.testing.simulation import Simulation


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with nodes(2, chat, online) as simulation:
        yield simulation


@pytest.fixture
def trio() -> Iterator[Simulation]:
    with nodes(3, chat, online) as simulation:
        yield simulation


class Follower:
    """A process that lists the presences of a topic once, and then applies the diffs."""

    def __init__(self, simulation: Simulation, name: str, topic: str) -> None:
        self.diffs: list[PresenceDiff] = []
        self.known: dict[str, list[Tracked]] = {}
        simulation.spawn(name, self.follow, topic)
        simulation.run_ms(1)

    async def follow(self, topic: str) -> None:
        chat.subscribe(topic)
        self.known = online.list(topic)
        while True:
            self.take(await receive())

    def take(self, diff: PresenceDiff) -> None:
        self.diffs.append(diff)
        for key, joins in diff.joins.items():
            self.known.setdefault(key, []).extend(joins)
        for key, leaves in diff.leaves.items():
            for tracked in leaves:
                self.known[key].remove(tracked)
            if not self.known[key]:
                del self.known[key]


def tracked(simulation: Simulation, name: str, topic: str, key: str, meta: Any = None) -> Pid:
    pid = member(simulation, name)
    simulation.at(name, lambda: online.track(topic, key, meta, pid))
    return pid


def lists(simulation: Simulation, topic: str) -> list[dict[str, list[tuple[Pid, Any]]]]:
    """Return the presences at a topic on each node."""

    def seen() -> dict[str, list[tuple[Pid, Any]]]:
        return {key: sorted((each.pid, each.meta) for each in found) for key, found in online.list(topic).items()}

    return [simulation.at(name, seen) for name in simulation.running]


def test_track_then_each_node_lists_key_meta_and_ref(pair: Simulation) -> None:
    pid = member(pair, "a")
    ref = pair.at("a", lambda: online.track("room", "ada", {"device": "phone"}, pid))
    assert pair.at("a", lambda: online.list("room")) == {"ada": [Tracked(pid, {"device": "phone"}, ref)]}
    pair.run_ms(PUSH_MS)
    assert pair.at("b", lambda: online.list("room")) == {"ada": [Tracked(pid, {"device": "phone"}, ref)]}
    assert pair.at("b", lambda: online.get_by_key("room", "ada")) == [Tracked(pid, {"device": "phone"}, ref)]
    assert pair.at("b", lambda: online.get_by_key("room", "bob")) == []
    assert pair.at("b", lambda: online.list("other")) == {}


def test_track_twice_then_already_tracked_except_for_other_keys_and_topics() -> None:
    async def main() -> None:
        online.track("room", "ada")
        with pytest.raises(AlreadyTracked) as refused:
            online.track("room", "ada", "again")
        assert (refused.value.topic, refused.value.key, refused.value.pid) == ("room", "ada", self())
        online.track("room", "ada's other name")
        online.track("hall", "ada")
        other = spawn(forever)
        online.track("room", "ada", "second device", other)
        assert [each.pid for each in online.get_by_key("room", "ada")] == [self(), other]

    on_one_node(main)


def test_process_ends_then_each_node_publishes_its_leaves(pair: Simulation) -> None:
    phone = tracked(pair, "a", "room", "ada", "phone")
    desk = tracked(pair, "b", "room", "ada", "desk")
    pair.run_ms(PUSH_MS)
    followers = [Follower(pair, name, "room") for name in "ab"]
    end(pair, phone, Kill())
    pair.run_ms(PUSH_MS)
    assert lists(pair, "room") == [{"ada": [(desk, "desk")]}] * 2
    for follower in followers:
        (diff,) = follower.diffs
        assert (diff.joins, [each.pid for each in diff.leaves["ada"]]) == ({}, [phone])


def test_update_then_a_leave_and_a_join_in_one_diff_with_a_new_ref(pair: Simulation) -> None:
    pid = member(pair, "a")
    first = pair.at("a", lambda: online.track("room", "ada", {"status": "here"}, pid))
    pair.run_ms(PUSH_MS)
    followers = [Follower(pair, name, "room") for name in "ab"]
    second = pair.at("a", lambda: online.update("room", "ada", {"status": "away"}, pid))
    pair.run_ms(PUSH_MS)
    assert second != first
    for follower in followers:
        assert follower.diffs == [
            PresenceDiff(
                "room",
                {"ada": [Tracked(pid, {"status": "away"}, second)]},
                {"ada": [Tracked(pid, {"status": "here"}, first)]},
            )
        ]
        assert follower.known == {"ada": [Tracked(pid, {"status": "away"}, second)]}


def test_update_and_untrack_without_a_presence_then_not_tracked_and_false() -> None:
    async def main() -> None:
        with pytest.raises(NotTracked):
            online.update("room", "ada", 1)
        assert not online.untrack("room", "ada")
        online.track("room", "ada", 1)
        with pytest.raises(ZeroDivisionError):
            online.update("room", "ada", lambda meta: meta // 0)
        with pytest.raises(EncodeError):
            online.update("room", "ada", object())
        assert [each.meta for each in online.get_by_key("room", "ada")] == [1]
        assert online.untrack("room", "ada")
        assert online.list("room") == {}
        online.track("room", "ada")
        online.track("hall", "ada")
        online.untrack_all()
        assert online.list("room") == online.list("hall") == {}

    on_one_node(main)


def test_stalled_node_then_its_presences_leave_until_it_resumes(pair: Simulation) -> None:
    here, remote = tracked(pair, "a", "room", "ada"), tracked(pair, "b", "room", "bob")
    pair.run_ms(PUSH_MS)
    follower = Follower(pair, "a", "room")
    pair.stall("b")
    pair.eventually(lambda: follower.diffs, HEAL_MS)
    assert lists(pair, "room")[0] == {"ada": [(here, None)]}
    assert [each.pid for each in follower.diffs[0].leaves["bob"]] == [remote]
    pair.run_ms(60_000)  # there is no time limit for the return
    pair.resume("b")
    settle(pair)
    assert lists(pair, "room") == [{"ada": [(here, None)], "bob": [(remote, None)]}] * 2
    assert follower.known == pair.at("a", lambda: online.list("room"))


def test_restarted_node_then_its_old_presences_do_not_reappear(trio: Simulation) -> None:
    tracked(trio, "b", "room", "bob", "old")
    trio.run_ms(PUSH_MS)
    followers = [Follower(trio, name, "room") for name in "ac"]
    trio.cut("a", "c")  # so that a and c learn of the crash separately
    trio.crash("b")
    trio.run_ms(500)
    trio.restart("b")
    trio.run_ms(5_000)
    trio.heal()
    settle(trio)
    assert lists(trio, "room") == [{}] * 3
    new = tracked(trio, "b", "room", "bob", "new")
    trio.run_ms(PUSH_MS)
    assert lists(trio, "room") == [{"bob": [(new, "new")]}] * 3
    for follower in followers:
        assert [[*diff.joins] for diff in follower.diffs] == [[], ["bob"]]


def test_presences_change_during_a_partition_then_all_nodes_have_them_after_the_heal(pair: Simulation) -> None:
    """Source: phoenix_pubsub#60 and #111, where leaves during a partition were lost."""
    stays, goes = tracked(pair, "b", "room", "stays"), tracked(pair, "b", "room", "goes")
    pair.run_ms(PUSH_MS)
    follower = Follower(pair, "a", "room")
    pair.cut("a", "b")
    pair.eventually(lambda: lists(pair, "room")[0] == {}, HEAL_MS)
    end(pair, goes, Kill())
    pair.at("b", lambda: online.update("room", "stays", "changed", stays))
    comes = tracked(pair, "b", "room", "comes")
    pair.heal()
    settle(pair)
    assert lists(pair, "room") == [{"stays": [(stays, "changed")], "comes": [(comes, None)]}] * 2
    assert follower.known == pair.at("a", lambda: online.list("room"))


def test_node_stops_gracefully_then_its_presences_leave_at_once(pair: Simulation) -> None:
    tracked(pair, "b", "room", "bob")
    pair.run_ms(PUSH_MS)
    follower = Follower(pair, "a", "room")
    pair.stop("b")
    pair.run_ms(PUSH_MS)
    assert [[*diff.leaves] for diff in follower.diffs] == [["bob"]]


def test_concurrent_updates_then_none_is_lost(pair: Simulation) -> None:
    """Updates run on the node of the process, one after the other. Other nodes send a request to the process."""

    async def counter() -> Pid:
        return (await Counted.start()).pid

    pid = pair.run_on("a", counter)

    def increment(meta: int) -> int:
        return meta + 1

    async def update_100_times() -> None:
        for _ in range(100):
            online.update("room", "counter", increment, pid)
            await asyncio.sleep(0)

    async def request_100_updates() -> None:
        for _ in range(100):
            await Counted.at(pid).increment()

    for name, work in (("a", update_100_times), ("a", update_100_times), ("b", request_100_updates)):
        pair.spawn(name, work)
    pair.run_ms(2_000)
    assert lists(pair, "room") == [{"counter": [(pid, 300)]}] * 2
    with pytest.raises(ConfigError):
        pair.at("b", lambda: online.update("room", "counter", increment, pid))


class Counted(GenServer):
    """Has a presence whose metadata is a counter."""

    def init(self) -> None:
        online.track("room", "counter", 0)

    @call
    def increment(self) -> None:
        online.update("room", "counter", lambda meta: meta + 1)


def test_presence_under_faults_then_the_diffs_agree_with_list(trio: Simulation) -> None:
    followers = {name: Follower(trio, name, "room") for name in trio.names}
    present: list[Pid] = []
    for number in range(30):
        name = trio.chance.choice(trio.names)
        pid = tracked(trio, name, "room", f"user {number % 5}", number)
        trio.at(name, lambda p=pid, n=number: online.update("room", f"user {n % 5}", "updated", p))  # type: ignore[misc]
        present.append(pid)
        if trio.chance.random() < 0.4:
            end(trio, present.pop(trio.chance.randrange(len(present))), Kill())
        if trio.chance.random() < 0.2:
            trio.cut(*trio.chance.sample(trio.names, 2))
        if trio.chance.random() < 0.3:
            trio.heal()
        trio.run_ms(trio.chance.choice([1, 5, 400]))
        for here, follower in followers.items():
            assert follower.known == trio.at(here, lambda: online.list("room"))
    trio.heal()
    settle(trio)
    assert lists(trio, "room")[1:] == lists(trio, "room")[:1] * 2
    assert sorted(pid for found in lists(trio, "room")[0].values() for pid, _ in found) == sorted(present)


def test_presence_when_its_replica_crashes_then_the_presences_stay(pair: Simulation) -> None:
    here, remote = tracked(pair, "a", "room", "ada"), tracked(pair, "b", "room", "bob")
    pair.run_ms(PUSH_MS)
    followers = [Follower(pair, name, "room") for name in "ab"]
    replica = pair.at("a", lambda: whereis("zmqcluster.presence:online"))
    assert replica is not None
    end(pair, replica, Kill())
    pair.run_ms(10 * PUSH_MS)
    assert lists(pair, "room") == [{"ada": [(here, None)], "bob": [(remote, None)]}] * 2
    assert [follower.known for follower in followers] == [pair.at(name, lambda: online.list("room")) for name in "ab"]
    assert followers[1].diffs == []  # other nodes saw no change
    end(pair, here, Kill())
    pair.run_ms(PUSH_MS)
    assert lists(pair, "room") == [{"bob": [(remote, None)]}] * 2


def test_track_with_invalid_arguments_then_the_error_and_no_presence(pair: Simulation) -> None:
    local, remote = member(pair, "a"), member(pair, "b")
    dead = member(pair, "a")
    end(pair, dead, Kill())
    pair.run_ms(1)
    refused: list[tuple[type[Exception], tuple[Any, ...]]] = [
        (ConfigError, ("room", "ada", None, remote)),
        (ConfigError, (7, "ada", None, local)),
        (ConfigError, ("room", 7, None, local)),
        (EncodeError, ("room", "ada", object(), local)),
        (NoProcessError, ("room", "ada", None, dead)),
    ]
    for error, arguments in refused:
        with pytest.raises(error):
            pair.at("a", lambda arguments=arguments: online.track(*arguments))  # type: ignore[misc]
    assert lists(pair, "room") == [{}] * 2
    with pytest.raises(ConfigError):
        Presence("x", pubsub="chat")  # type: ignore[arg-type]


def test_presence_without_a_pubsub_then_list_works() -> None:
    async def main() -> None:
        alone = await Presence("alone").start_link()
        pid = spawn(forever)
        alone.track("room", "ada", 1, pid)
        assert [*alone.list("room")] == ["ada"]
        exit(pid, Kill())
        await asyncio.sleep(0.01)
        assert alone.list("room") == {}

    run(main)


def test_a_meta_may_be_an_array(pair: Simulation) -> None:
    """``==`` of two arrays is no bool, so an update must not compare the metas."""
    _, diffs = subscriber(pair, "b", "room")

    async def move() -> None:
        online.track("room", "ada", np.zeros(2))
        await asyncio.sleep(1)
        online.update("room", "ada", np.ones(2))
        await forever()

    pair.spawn("a", move)
    pair.run_ms(1_000 + HEAL_MS)
    assert [diff.joins["ada"][0].meta.tolist() for diff in diffs] == [[0, 0], [1, 1]]
