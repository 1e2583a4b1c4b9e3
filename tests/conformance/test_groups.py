"""Groups behave as OTP's pg and as Syn's groups."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.bus.group_simulation import HEAL_MS, PUSH_MS, end, member, nodes, settle
from tests.support.running import arriving, run
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.groups.protocol.memberships import Joined, Left
from zmqcluster.cluster.replica import PeerMessage
from zmqcluster.core import Down, encode
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.exits import Kill, Shutdown
from zmqcluster.ids import Pid, Ref
from zmqcluster.network.protocol.replication.replication_messages import (
    StreamDelta,
    StreamFetch,
    StreamHello,
    StreamSnapshot,
)
from zmqcluster.otp.gen_server import GenServer, stop
from zmqcluster.runtime.process import exit, forever, is_alive, receive, self, send, spawn, spawn_monitor, whereis
from zmqcluster.testing.simulation import Simulation

groups = Groups("test")


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with nodes(2, groups) as simulation:
        yield simulation


@pytest.fixture
def trio() -> Iterator[Simulation]:
    with nodes(3, groups) as simulation:
        yield simulation


def joined(simulation: Simulation, name: str, *names: Any, messages: list[Any] | None = None) -> Pid:
    """A process of node ``name`` that is a member of the groups ``names``."""
    pid = member(simulation, name, messages)
    for group in names:
        simulation.at(name, lambda group=group: groups.join(group, pid))  # type: ignore[misc]
    return pid


def views(simulation: Simulation, group: Any) -> list[list[Pid]]:
    """Return the members on each node, in the order of the nodes' names."""
    return [sorted(simulation.at(name, lambda: groups.get_members(group))) for name in simulation.running]


def replica(simulation: Simulation, name: str) -> Pid:
    pid = simulation.at(name, lambda: whereis("zmqcluster.groups:test"))
    assert pid is not None
    return pid


class MonitoringProcess:
    """A process that monitors a group or the scope, with the initial members and the events it has received."""

    def __init__(self, simulation: Simulation, name: str, group: Any = None) -> None:
        self.events: list[Any] = []
        self.ref: Ref
        self.initial: Any
        self.pid = simulation.spawn(name, self.run, group)
        simulation.run_ms(1)

    async def run(self, group: Any) -> None:
        self.ref, self.initial = groups.monitor_scope() if group is None else groups.monitor(group)
        while True:
            event = await receive()
            self.events.append(event)

    def members(self, group: Any) -> list[Pid]:
        """Return the members of ``group`` according to the initial members and the events."""
        known = list(self.initial.get(group, []) if isinstance(self.initial, dict) else self.initial)
        for event in self.events:
            assert event.ref == self.ref
            if event.group != group:
                continue
            if isinstance(event, Joined):
                known += event.pids
            else:
                for pid in event.pids:
                    known.remove(pid)
        return sorted(known)


def on_one_node(main: Any) -> Any:
    async def program() -> Any:
        await groups.start_link()
        return await main()

    return run(program)


# --- as OTP, source: pg_SUITE


def test_join_twice_then_a_member_twice_until_it_leaves_twice() -> None:
    async def main() -> None:
        p, q = spawn(forever), spawn(forever)
        groups.join("g", p)
        groups.join("g", p)
        assert groups.get_members("g") == [p, p] == groups.get_local_members("g")
        assert groups.leave("g", p)
        assert groups.get_members("g") == [p]
        assert groups.leave("g", [p, p])
        assert not groups.leave("g", p)
        groups.join("g", [p, p])
        assert groups.get_members("g") == [p, p]
        assert groups.leave("g", [q, p])  # one of them was
        assert not groups.leave("g", [q, q])
        assert not groups.leave("another", p)
        assert groups.get_members("g") == [p]

    on_one_node(main)


def test_group_without_members_then_it_is_not_listed() -> None:
    async def main() -> None:
        assert groups.get_members("g") == groups.get_local_members("g") == []
        groups.join("g")
        groups.join(("h", 1))
        assert groups.which_groups() == groups.which_local_groups() == ["g", ("h", 1)]
        groups.leave("g")
        groups.join("i", [])
        assert groups.which_groups() == [("h", 1)]

    on_one_node(main)


def test_groups_with_equal_names_of_different_types_are_different_groups() -> None:
    async def main() -> None:
        pids = [spawn(forever) for _ in range(5)]
        names: list[Any] = [1, 1.0, True, "1", b"1"]
        for name, pid in zip(names, pids, strict=True):
            groups.join(name, pid)
        assert [groups.get_members(name) for name in names] == [[pid] for pid in pids]
        assert [type(name) for name in groups.which_groups()] == [type(name) for name in names]

    on_one_node(main)


def test_join_of_a_process_of_another_node_then_config_error_and_no_change(pair: Simulation) -> None:
    local, remote = member(pair, "a"), member(pair, "b")
    for pids in (remote, [local, remote], "no pid", [local, None], 7):
        for ask in (groups.join, groups.leave):
            with pytest.raises(ConfigError):
                pair.at("a", lambda ask=ask, pids=pids: ask("g", pids))  # type: ignore[misc]
    with pytest.raises(ConfigError):
        pair.at("a", lambda: groups.join(["unhashable"], local))
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [[], []]
    assert pair.at("a", groups.which_groups) == []


def test_member_ends_then_it_leaves_all_groups_on_all_nodes(pair: Simulation) -> None:
    pid = joined(pair, "a", "g", "h", "i", "g", "h", "i")
    other = joined(pair, "a", "g")
    pair.run_ms(PUSH_MS)
    assert views(pair, "h") == [[pid, pid]] * 2
    end(pair, pid, Kill())
    pair.run_ms(PUSH_MS)
    assert [views(pair, group) for group in "ghi"] == [[[other]] * 2, [[]] * 2, [[]] * 2]
    assert pair.at("b", groups.which_groups) == ["g"]


def test_leave_during_the_end_of_a_process_then_the_replica_lives() -> None:
    async def main() -> None:
        scope = whereis("zmqcluster.groups:test")
        for _ in range(100):
            pid = spawn(forever)
            groups.join("g", pid)
            exit(pid, Kill())
            groups.leave("g", pid)
            groups.join("g", pid)
            await asyncio.sleep(0)
            groups.leave("g", pid)
        await asyncio.sleep(0.01)
        assert groups.which_groups() == []
        assert whereis("zmqcluster.groups:test") == scope

    on_one_node(main)


def test_join_of_a_process_that_has_ended_then_it_is_not_a_member() -> None:
    async def main() -> None:
        dead, alive = spawn(forever), spawn(forever)
        exit(dead, Kill())
        await asyncio.sleep(0.01)
        groups.join("g", [dead, alive])
        assert groups.get_members("g") == [alive]

    on_one_node(main)


def test_partition_then_each_side_drops_the_other_until_the_heal(pair: Simulation) -> None:
    stays, leaves, dies = (joined(pair, "b", "g") for _ in range(3))
    here = joined(pair, "a", "g")
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [sorted([stays, leaves, dies, here])] * 2

    pair.cut("a", "b")
    pair.eventually(lambda: views(pair, "g") == [[here], sorted([stays, leaves, dies])], HEAL_MS)
    pair.at("b", lambda: groups.leave("g", leaves))
    end(pair, dies, Kill())
    new = joined(pair, "b", "g", "created in the partition")
    pair.heal()
    settle(pair)

    assert views(pair, "g") == [sorted([stays, new, here])] * 2
    assert views(pair, "created in the partition") == [[new]] * 2


def test_restart_of_a_node_then_no_pid_of_its_old_incarnation_remains(pair: Simulation) -> None:
    joined(pair, "b", "g")
    pair.run_ms(PUSH_MS)
    pair.crash("b")
    pair.restart("b")
    settle(pair)
    new = joined(pair, "b", "g")
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [[new]] * 2


def test_cut_between_two_of_three_nodes_then_the_third_does_not_forward_memberships(trio: Simulation) -> None:
    trio.cut("a", "c")
    trio.eventually(lambda: [len(trio.node(name).nodes()) for name in "abc"] == [1, 2, 1], HEAL_MS)
    on_a, on_c = joined(trio, "a", "g"), joined(trio, "c", "g")
    trio.run_ms(2_000)
    assert views(trio, "g") == [[on_a], sorted([on_a, on_c]), [on_c]]


def test_monitor_then_initial_members_and_events_give_the_current_members(pair: Simulation) -> None:
    first = joined(pair, "b", "g", "other")
    pair.run_ms(PUSH_MS)
    monitor = MonitoringProcess(pair, "a", "g")
    assert monitor.initial == [first] and monitor.events == []

    here = joined(pair, "a", "g", "other")
    pair.at("a", lambda: groups.join("g", [here, here]))
    remote = joined(pair, "b", "g")
    pair.run_ms(PUSH_MS)
    ref = monitor.ref
    assert monitor.events == [
        Joined(ref, "g", [here], "join"),
        Joined(ref, "g", [here, here], "join"),
        Joined(ref, "g", [remote], "join"),
    ]
    monitor.initial, monitor.events = monitor.members("g"), []
    pair.at("b", lambda: groups.leave("g", first))
    end(pair, here, Kill())
    pair.run_ms(PUSH_MS)
    assert sorted(monitor.events, key=repr) == sorted(
        [Left(ref, "g", [first], "leave"), Left(ref, "g", [here] * 3, "leave")], key=repr
    )
    assert monitor.members("g") == [remote]


def test_monitor_when_a_node_is_lost_and_comes_back_then_one_event_each(pair: Simulation) -> None:
    pids = sorted(joined(pair, "b", "g", "h") for _ in range(3))
    pair.run_ms(PUSH_MS)
    monitor = MonitoringProcess(pair, "a", "g")
    pair.cut("a", "b")
    pair.eventually(lambda: monitor.events, HEAL_MS)
    pair.heal()
    settle(pair)
    down, up = monitor.events
    assert (type(down), sorted(down.pids), down.reason) == (Left, pids, "scope_down")
    assert (type(up), sorted(up.pids), up.reason) == (Joined, pids, "scope_up")


def test_monitor_scope_then_the_members_and_events_of_all_groups(pair: Simulation) -> None:
    p, q = joined(pair, "a", "g", "g"), joined(pair, "b", "h")
    pair.run_ms(PUSH_MS)
    monitor = MonitoringProcess(pair, "a")
    assert monitor.initial == {"g": [p, p], "h": [q]}
    r = joined(pair, "b", "g", "i")
    pair.at("b", lambda: groups.leave("i", r))  # within the same batch as the join
    end(pair, q, Kill())
    pair.run_ms(PUSH_MS)
    assert [monitor.members(group) for group in "ghi"] == [sorted([p, p, r]), [], []]
    assert [(type(event), event.group) for event in monitor.events if r in event.pids] == [
        (Joined, "g"),
        (Joined, "i"),
        (Left, "i"),
    ]


def test_monitors_under_faults_then_their_events_agree_with_get_members(trio: Simulation) -> None:
    monitors = {name: MonitoringProcess(trio, name) for name in trio.names}
    for _ in range(25):
        name = trio.chance.choice(trio.names)
        pid = joined(trio, name, *trio.chance.choices("ghi", k=2))
        if trio.chance.random() < 0.3:
            end(trio, pid, Kill())
        if trio.chance.random() < 0.2:
            trio.cut(*trio.chance.sample(trio.names, 2))
        if trio.chance.random() < 0.3:
            trio.heal()
        trio.run_ms(trio.chance.choice([1, 5, 400]))
        for here, monitor in monitors.items():
            for group in "ghi":
                assert monitor.members(group) == sorted(trio.at(here, lambda g=group: groups.get_members(g)))  # type: ignore[misc]
    trio.heal()
    trio.eventually(lambda: len({str(view) for view in views(trio, "g")}) == 1, HEAL_MS)


def test_demonitor_then_queued_events_are_dropped_and_a_second_call_returns_false() -> None:
    async def main() -> None:
        pid = spawn(forever)
        ref, _ = groups.monitor("g")
        other, _ = groups.monitor("g")
        groups.join("g", pid)
        send(self(), "message")
        groups.leave("g", pid)
        assert groups.demonitor(ref)
        assert not groups.demonitor(ref)
        groups.join("g", pid)
        assert await arriving() == [
            Joined(other, "g", [pid]),
            "message",
            Left(other, "g", [pid]),
            Joined(other, "g", [pid]),
        ]

    on_one_node(main)


def test_demonitor_by_another_process_then_false() -> None:
    async def main() -> None:
        ref, _ = groups.monitor("g")
        answers: list[bool] = []

        async def other_process() -> None:
            answers.append(groups.demonitor(ref))

        spawn(other_process)
        await asyncio.sleep(0)
        assert answers == [False]
        assert groups.demonitor(ref)

    on_one_node(main)


def test_member_that_monitors_its_group_ends_then_the_replica_lives(pair: Simulation) -> None:
    """Source: erlang/otp#7754."""

    async def join_and_monitor() -> None:
        groups.join("g")
        groups.monitor("g")
        groups.monitor_scope()
        await forever()

    before, pid = replica(pair, "a"), pair.spawn("a", join_and_monitor)
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [[pid]] * 2
    end(pair, pid, Kill())
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [[], []]
    joined(pair, "a", "g")
    pair.run_ms(PUSH_MS)
    assert replica(pair, "a") == before
    assert pair.at("a", lambda: len(core_of("a", pair).monitors.pids())) == 0


def core_of(name: str, simulation: Simulation) -> Any:
    return simulation.node(name).scheduler.node_local["zmqcluster.groups:test"]


def test_join_is_not_delayed_by_2000_fetches_of_ten_thousand_groups(pair: Simulation) -> None:
    pids = [joined(pair, "a") for _ in range(10)]

    def join_all() -> None:
        for number in range(10_000):
            groups.join(number, pids[number % 10])

    pair.at("a", join_all)
    pair.run_ms(2_000)
    assert len(pair.at("b", groups.which_groups)) == 10_000

    scope, peer = replica(pair, "a"), pair.full_name("b")
    for _ in range(2_000):
        pair.node("a").scheduler.deliver(scope, PeerMessage(peer, StreamFetch(scope, -1)))
    late = joined(pair, "a", "late")
    assert pair.at("a", lambda: groups.get_members("late")) == [late]
    pair.run_ms(PUSH_MS)
    assert views(pair, "late") == [[late]] * 2


def test_messages_from_unconnected_nodes_then_they_are_ignored(pair: Simulation) -> None:
    remote = joined(pair, "b", "g")
    pair.run_ms(PUSH_MS)
    old = replica(pair, "b")
    pair.crash("b")
    pair.run_ms(2_000)
    assert views(pair, "g") == [[]]

    scope = replica(pair, "a")
    row = (encode(("g", remote.id)), remote, 1, 1, 0)
    for node in (pair.full_name("b"), "stranger@10.0.0.9:7100"):
        foreign = Pid(node, old.incarnation, 1)
        for message in (
            StreamHello(foreign),
            StreamSnapshot(foreign, 1, 0, 1, [row]),
            StreamDelta(foreign, 1, [row]),
            StreamFetch(foreign, -1),
            "noise",
        ):
            pair.node("a").scheduler.deliver(scope, PeerMessage(node, message))
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [[]]
    assert replica(pair, "a") == scope


# --- as Syn


def test_join_then_this_node_sees_it_at_once_and_others_a_moment_later(trio: Simulation) -> None:
    pid = joined(trio, "a", "g")
    assert views(trio, "g") == [[pid], [], []]
    trio.run_ms(PUSH_MS)
    assert views(trio, "g") == [[pid]] * 3
    assert [trio.at(name, lambda: groups.get_local_members("g")) for name in "abc"] == [[pid], [], []]
    assert [trio.at(name, groups.which_local_groups) for name in "abc"] == [["g"], [], []]


def test_join_twice_then_all_nodes_list_the_member_twice(pair: Simulation) -> None:
    pid = joined(pair, "a", "g", "g")
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [[pid, pid]] * 2
    pair.at("a", lambda: groups.leave("g", pid))
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [[pid]] * 2


def test_monitor_then_earlier_joins_are_in_the_result_and_later_ones_are_events() -> None:
    async def main() -> None:
        pids = [spawn(forever) for _ in range(3)]
        groups.join("g", pids[0])
        ref, members = groups.monitor("g")
        groups.join("g", pids[1:])
        assert members == pids[:1]
        assert await arriving() == [Joined(ref, "g", pids[1:])]

    on_one_node(main)


def test_broadcast_then_each_member_gets_it_in_order_with_one_message_per_node(trio: Simulation) -> None:
    inboxes: dict[str, list[list[Any]]] = {name: [[] for _ in range(50)] for name in "abc"}
    for name, messages in inboxes.items():
        for inbox in messages:
            joined(trio, name, "g", messages=inbox)
    twice: list[Any] = []
    joined(trio, "c", "g", "g", "elsewhere", messages=twice)
    trio.run_ms(10 * PUSH_MS)
    links = [trio.node("a").scheduler.connection_to(trio.full_name(name)) for name in "bc"]
    before = [link.sent_count for link in links if link]

    async def speak() -> list[int]:
        return [groups.broadcast("g", number) for number in range(20)]

    assert trio.run_on("a", speak) == [152] * 20
    sent = [link.sent_count - count for link, count in zip(links, before, strict=True) if link]
    trio.run_ms(PUSH_MS)
    assert all(inbox == [*range(20)] for messages in inboxes.values() for inbox in messages)
    assert twice == [number for number in range(20) for _ in range(2)]
    assert sent == [21, 21]  # the first broadcast in a scope also names it


def test_broadcasts_and_direct_messages_arrive_in_the_order_of_sending(
    pair: Simulation,
) -> None:
    messages: list[Any] = []
    pid = joined(pair, "b", "g", messages=messages)
    pair.run_ms(PUSH_MS)

    async def talk() -> None:
        for number in range(0, 30, 3):
            groups.broadcast("g", (number, bytes(200_000)))  # sent in parts
            send(pid, (number + 1, b""))
            groups.broadcast("g", (number + 2, b""))

    pair.run_on("a", talk)
    pair.run_ms(PUSH_MS)
    assert [number for number, _ in messages] == list(range(30))


def test_broadcast_without_members_then_it_returns_0(pair: Simulation) -> None:
    assert pair.at("a", lambda: groups.broadcast("g", "message")) == 0
    messages: list[Any] = []
    pid = joined(pair, "b", "g", messages=messages)
    pair.run_ms(PUSH_MS)
    end(pair, pid, Kill())
    assert pair.at("a", lambda: groups.broadcast("g", "message")) == 1  # as far as this node knows
    pair.run_ms(PUSH_MS)
    assert messages == []


def test_local_broadcast_then_only_members_of_this_node_get_it(pair: Simulation) -> None:
    here: list[Any] = []
    remote: list[Any] = []
    joined(pair, "a", "g", messages=here)
    joined(pair, "b", "g", messages=remote)
    pair.run_ms(PUSH_MS)
    assert pair.at("a", lambda: groups.local_broadcast("g", "message")) == 1
    pair.run_ms(PUSH_MS)
    assert (here, remote) == (["message"], [])


# --- replicas that stop, crash or do not run


def test_replica_stops_gracefully_then_other_nodes_drop_its_members(pair: Simulation) -> None:
    joined(pair, "b", "g")
    pair.run_ms(PUSH_MS)
    monitor = MonitoringProcess(pair, "a", "g")
    scheduler = pair.node("b").scheduler
    stopped = replica(pair, "b")
    scheduler.exit(parent(pair, stopped), stopped, Shutdown())
    pair.run_ms(PUSH_MS)
    assert [(type(event), event.reason) for event in monitor.events] == [(Left, "scope_down")]
    assert views(pair, "g") == [[], []]
    late = joined(pair, "b", "g")  # in the replica that the supervisor has restarted
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [[late]] * 2


def parent(simulation: Simulation, pid: Pid) -> Pid:
    described = simulation.node(pid.node[0]).scheduler.describe(pid)
    assert described is not None
    found: Pid = described["parent"]
    return found


def test_replica_crashes_then_members_and_monitors_stay(pair: Simulation) -> None:
    here, remote = joined(pair, "a", "g", "g"), joined(pair, "b", "g")
    pair.run_ms(PUSH_MS)
    on_a, on_b = MonitoringProcess(pair, "a", "g"), MonitoringProcess(pair, "b", "g")
    gone = joined(pair, "a", "g")
    pair.run_ms(PUSH_MS)

    end(pair, replica(pair, "a"), Kill())
    end(pair, gone, Kill())
    late = member(pair, "a")
    pair.at("a", lambda: groups.join("g", late))  # while there is no replica
    pair.run_ms(10 * PUSH_MS)

    assert views(pair, "g") == [sorted([here, here, late, remote])] * 2
    assert on_a.members("g") == on_b.members("g") == views(pair, "g")[0]
    assert not [event for event in on_b.events if here in event.pids]  # other nodes saw no change
    end(pair, here, Kill())
    pair.run_ms(PUSH_MS)
    assert views(pair, "g") == [sorted([late, remote])] * 2


def test_member_leaves_its_groups_before_its_exit_is_reported() -> None:
    async def main() -> None:
        await groups.start_link()
        for _ in range(3):  # the second and third join follow a leave, or an end
            member = await GenServer.start()
            groups.join("g", member.pid)
            groups.leave("g", member.pid)
            groups.join("g", member.pid)
            assert groups.get_members("g") == [member.pid]
            await stop(member)
            assert (groups.get_members("g"), groups.which_groups()) == ([], [])

    run(main)


def test_member_when_it_joins_and_ends_in_one_turn_then_it_is_gone() -> None:
    async def main() -> None:
        await groups.start_link()
        member, ref = spawn_monitor(groups.join, "g")
        down: Down = await receive(Down)
        assert (down.ref, down.object, groups.get_members("g")) == (ref, member, [])

    run(main)


def test_groups_on_a_node_without_a_replica_then_usage_error_with_advice() -> None:
    async def main() -> None:
        for ask in (groups.which_groups, lambda: groups.join("g"), lambda: groups.broadcast("g", 1)):
            with pytest.raises(UsageError, match="children of a supervisor"):
                ask()  # type: ignore[operator]
        assert is_alive(self())

    run(main)


@pytest.mark.parametrize("scope", ["", 7, "x" * 300])
def test_scope_with_an_invalid_name_then_config_error(scope: Any) -> None:
    with pytest.raises(ConfigError):
        Groups(scope)
