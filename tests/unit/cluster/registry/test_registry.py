"""ClusterRegistry on complete nodes in virtual time."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.bus.group_simulation import PUSH_MS, end, nodes
from zmqcluster.cluster import map_replica
from zmqcluster.cluster.registry import ClusterRegistry, RegistryServer
from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.core import Exit, call, decode, encode
from zmqcluster.errors import (
    AlreadyRegistered,
    AlreadyStarted,
    ConfigError,
    DecodeError,
    EncodeError,
    NoProcessError,
    NotRegistered,
    StartFailed,
    UsageError,
)
from zmqcluster.exits import Kill, NameConflict, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS
from zmqcluster.network.wire.frames import DeltaFrame
from zmqcluster.otp.gen_server import GenServer, stop
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.connections.gossip_channel import GossipChannel
from zmqcluster.runtime.process import exit, forever, is_alive, receive, send, spawn, trap_exits, whereis
from zmqcluster.runtime.process import self as this_process
from zmqcluster.testing.simulation import Simulation

names = ClusterRegistry("test.names")
REPLICA = "zmqcluster.registry:test.names"


class Adder(GenServer):
    """Adds."""

    @call
    def add(self, one: int, other: int) -> int:
        """Return the sum."""
        return one + other


async def main() -> None:
    await Supervisor.start_link([names])
    await forever()


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with nodes(3, names) as simulation:
        yield simulation


def replica_on_a(cluster: Simulation) -> Pid:
    pid = cluster.at("a", lambda: whereis(REPLICA))
    assert pid is not None
    return pid


def lookups(cluster: Simulation, key: Any) -> list[Any]:
    return [cluster.at(name, lambda: names.lookup(key)) for name in cluster.running]


def registered(cluster: Simulation, name: str, key: Any, value: Any = None) -> Pid:
    async def register() -> Pid:
        pid = spawn(forever)
        await names.register(key, pid, value)
        assert names.lookup(key) == (pid, value)
        return pid

    return cluster.run_on(name, register)


def test_register_when_done_then_every_node_finds_it(cluster: Simulation) -> None:
    pid = registered(cluster, "a", ("donor", 7), {"region": "north"})
    cluster.run_ms(PUSH_MS)

    assert lookups(cluster, ("donor", 7)) == [(pid, {"region": "north"})] * 3
    assert cluster.at("b", lambda: (names.whereis(("donor", 7)), names.count())) == (pid, 1)
    assert cluster.at("c", lambda: names.keys(pid)) == [("donor", 7)]


def test_register_when_there_are_few_nodes_then_they_find_it_without_gossip(cluster: Simulation) -> None:
    cluster.weather(gossip_loss=1.0)
    pid = registered(cluster, "a", "k")
    cluster.run_ms(PUSH_MS)
    assert lookups(cluster, "k") == [(pid, None)] * 3


def test_large_cluster_finds_names_although_all_gossip_is_lost(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(map_replica, "SESSIONS_MAX", 0)
    cluster.weather(gossip_loss=1.0)  # a firewall that passes connections only
    cluster.run_ms(4 * DIGEST_MS)
    for key in ("first", "second"):
        pid = registered(cluster, "a", key)
        cluster.run_ms(DIGEST_MS + PUSH_MS)
        assert lookups(cluster, key) == [(pid, None)] * 3


def test_register_when_no_pid_is_given_then_it_registers_the_running_process(cluster: Simulation) -> None:
    async def register() -> list[Any]:
        await names.register("k")
        before = names.keys()
        await names.unregister("k")
        return [*before, names.lookup("k")]

    assert cluster.run_on("a", register) == ["k", None]


def test_register_when_a_process_on_any_node_has_the_name_then_it_is_refused(cluster: Simulation) -> None:
    pid = registered(cluster, "a", "k")
    cluster.run_ms(PUSH_MS)

    for name in ("a", "b"):
        with pytest.raises(AlreadyRegistered) as refused:
            registered(cluster, name, "k")
        assert (refused.value.name, refused.value.pid) == ("k", pid)


def test_register_when_the_process_is_on_another_node_then_every_node_finds_it(cluster: Simulation) -> None:
    pid = cluster.spawn("b", forever)

    cluster.run_on("a", lambda: names.register("k", pid))
    cluster.run_ms(PUSH_MS)
    assert lookups(cluster, "k") == [(pid, None)] * 3
    cluster.run_on("c", lambda: names.unregister("k", pid))
    cluster.run_ms(PUSH_MS)
    assert lookups(cluster, "k") == [None] * 3


def test_register_when_an_argument_is_invalid_then_the_caller_gets_the_error(cluster: Simulation) -> None:
    async def refused() -> None:
        pid = spawn(forever)
        with pytest.raises(EncodeError):
            await names.register("k", pid, object())
        with pytest.raises(EncodeError):
            await names.register(object(), pid)
        with pytest.raises(EncodeError):
            await names.register("file-\udcff", pid)  # os.listdir returns such names for files that are not UTF-8
        with pytest.raises(NotRegistered):
            await names.unregister("k", pid)
        exit(pid, Kill())
        with pytest.raises(NoProcessError):
            await names.register("k", pid)

    server = replica_on_a(cluster)
    cluster.run_on("a", refused)
    assert replica_on_a(cluster) == server


def test_node_when_it_crashes_and_restarts_then_its_old_names_stay_removed(cluster: Simulation) -> None:
    registered(cluster, "c", "k")
    cluster.run_ms(PUSH_MS)

    cluster.crash("c")
    cluster.eventually(lambda: lookups(cluster, "k") == [None] * 2, 5_000)
    cluster.restart("c")
    cluster.eventually(lambda: len(cluster.node("c").nodes()) == 2, 5_000)
    cluster.run_ms(2 * DIGEST_MS)

    assert lookups(cluster, "k") == [None] * 3


def test_partition_when_both_sides_register_a_name_then_the_first_keeps_it(cluster: Simulation) -> None:
    exits: list[Any] = []

    async def trapping() -> None:
        trap_exits(True)
        await names.register("k", value="second")
        exits.append(await receive(Exit))

    cluster.cut(["c"], ["a", "b"])
    cluster.eventually(lambda: cluster.node("c").nodes() == [], 20_000)
    first = registered(cluster, "a", "k", "first")
    cluster.run_ms(10)
    cluster.spawn("c", trapping)
    cluster.heal()
    cluster.eventually(lambda: lookups(cluster, "k") == [(first, "first")] * 3, 20_000)
    cluster.run_ms(2 * DIGEST_MS)

    assert [exit.reason for exit in exits] == [NameConflict("k", "second", "test.names", first)]


def test_partition_when_it_heals_then_all_names_are_back(cluster: Simulation) -> None:
    pids = {f"k{number}": registered(cluster, "abc"[number % 3], f"k{number}") for number in range(60)}

    cluster.cut(["c"], ["a", "b"])
    cluster.run_ms(4_000)
    assert cluster.at("a", names.count) == 40
    cluster.heal()
    cluster.eventually(lambda: len(cluster.node("c").nodes()) == 2, 20_000)
    cluster.run_ms(1_000)

    for key, pid in pids.items():
        assert lookups(cluster, key) == [(pid, None)] * 3


def test_via_when_a_server_is_started_with_it_then_calls_from_anywhere_reach_it(cluster: Simulation) -> None:
    cluster.run_on("a", lambda: Adder.start(name=names.via("adder")))
    cluster.run_ms(PUSH_MS)

    async def use() -> int:
        adder = Adder.at(names.via("adder"))
        assert adder.pid.node == cluster.full_name("a")
        return await adder.add(1, 2)

    assert [cluster.run_on(name, use) for name in cluster.names] == [3, 3, 3]
    with pytest.raises(AlreadyStarted):
        cluster.run_on("b", lambda: Adder.start(name=names.via("adder")))


def test_via_when_no_process_has_the_name_then_a_call_raises_no_process_error(cluster: Simulation) -> None:
    async def use() -> None:
        adder = await Adder.start(name=names.via("adder"))
        await names.via("adder").unregister(adder.pid)
        assert names.via("adder").whereis() is None
        with pytest.raises(NoProcessError):
            await Adder.at(names.via("adder")).add(1, 2)

    cluster.run_on("a", use)


def test_replica_when_it_crashes_then_processes_and_names_stay(cluster: Simulation) -> None:
    pid = registered(cluster, "a", "k")
    other = registered(cluster, "b", "l")
    server = replica_on_a(cluster)

    end(cluster, server, Kill())
    cluster.run_ms(3 * DIGEST_MS)

    assert replica_on_a(cluster) != server
    assert cluster.at("a", lambda: is_alive(pid))
    assert lookups(cluster, "k") == [(pid, None)] * 3
    assert lookups(cluster, "l") == [(other, None)] * 3
    end(cluster, pid, Kill())
    cluster.run_ms(PUSH_MS)
    assert lookups(cluster, "k") == [None] * 3


def test_handle_when_no_replica_runs_on_the_node_then_usage_error_names_the_scope(cluster: Simulation) -> None:
    other = ClusterRegistry("elsewhere")

    async def use() -> None:
        for read in (lambda: other.lookup("k"), other.count, other.keys, other.via("k").whereis):
            with pytest.raises(UsageError, match="elsewhere"):
                read()
        with pytest.raises(UsageError, match="elsewhere"):
            await other.register("k")

    cluster.run_on("a", use)


def test_via_is_a_value_and_refuses_fields_of_other_types() -> None:
    via = names.via(("donor", 7))
    assert {via: 1}[decode(encode(via))] == 1
    assert via not in (names.via(7), RegistryVia(via.scope, via.key, 1), (via.scope, via.key, 0))
    assert repr(via) == "ClusterRegistry('test.names').via(('donor', 7))"
    with pytest.raises(DecodeError):
        decode(encode(RegistryVia("s", "k", 1))[:-1] + encode(None))


def test_scope_when_it_is_not_a_name_then_config_error() -> None:
    for scope in ("", None, 7):
        with pytest.raises(ConfigError):
            ClusterRegistry(scope)  # type: ignore[arg-type]


def test_child_spec_when_listed_then_it_names_the_replica() -> None:
    spec = names.child_spec()

    assert (spec.server, spec.args, spec.name) == (RegistryServer, ("test.names",), REPLICA)
    assert repr(names) == "ClusterRegistry('test.names')"


def test_replica_when_its_supervisor_stops_it_then_other_nodes_drop_its_names(cluster: Simulation) -> None:
    registered(cluster, "a", "k")
    cluster.run_ms(PUSH_MS)
    scheduler = cluster.node("a").scheduler
    server = replica_on_a(cluster)
    parent = (scheduler.describe(server) or {})["parent"]

    scheduler.exit(parent, server, Shutdown())
    cluster.run_ms(PUSH_MS)

    assert lookups(cluster, "k") == [None] * 3


def test_name_when_its_process_was_stopped_then_it_is_free_at_once(cluster: Simulation) -> None:
    async def use() -> None:
        for _ in range(2):
            adder = await Adder.start(name=names.via("adder"))
            await names.register("again", adder.pid)
            assert names.whereis("adder") == adder.pid
            await stop(adder)
            assert names.whereis("adder") is names.lookup("again") is None
            assert names.count() == 0

    cluster.run_on("a", use)


def test_name_when_its_server_did_not_start_then_it_is_free_at_once(cluster: Simulation) -> None:
    class Broken(GenServer):
        def init(self) -> None:
            raise ValueError("no database")

    async def use() -> None:
        with pytest.raises(StartFailed):
            await Broken.start(name=names.via("k"))
        assert names.whereis("k") is None

    cluster.run_on("a", use)


def test_abandoned_replica_raises_usage_error_and_the_next_one_recovers(
    cluster: Simulation,
) -> None:
    pid = registered(cluster, "a", "k")
    scheduler = cluster.node("a").scheduler
    replica = replica_on_a(cluster)
    supervisor = (scheduler.describe(replica) or {})["parent"]

    cluster.at("a", lambda: (exit(supervisor, Kill()), exit(replica, Kill())))
    cluster.run_ms(1)
    with pytest.raises(UsageError, match="was not started again"):
        cluster.at("a", lambda: names.whereis("k"))

    async def start() -> Any:
        await GenServer.start()
        await RegistryServer.start("test.names", name=REPLICA)
        return names.whereis("k")

    assert cluster.run_on("a", start) == pid


def test_node_without_the_registry_then_it_gets_no_message_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    received: dict[str, list[str]] = {"a": [], "b": [], "c": []}
    on_delta = GossipChannel._on_delta

    def record(channel: GossipChannel, delta: DeltaFrame) -> None:
        received[channel._name[0]].append(delta.topic)
        on_delta(channel, delta)

    monkeypatch.setattr(GossipChannel, "_on_delta", record)
    monkeypatch.setattr(map_replica, "SESSIONS_MAX", 0)  # so that changes go by gossip
    with Simulation(1, 3) as simulation:
        for name in "ab":
            simulation.start(name, main)
        simulation.start("c", forever)
        simulation.run_ms(2_000)
        pid = registered(simulation, "a", "k")
        simulation.run_ms(DIGEST_MS + PUSH_MS)
        assert simulation.at("b", lambda: names.whereis("k")) == pid
        assert received["b"] and not received["c"]

        async def start_registry() -> None:
            await Supervisor.start([names])

        simulation.run_on("c", start_registry)  # the topic is wanted from now on
        simulation.run_ms(DIGEST_MS + PUSH_MS)
        assert simulation.at("c", lambda: names.whereis("k")) == pid
        registered(simulation, "a", "l")
        simulation.run_ms(PUSH_MS)
        assert set(received["c"]) == {REPLICA}


def test_register_when_one_process_registers_many_names_then_others_have_their_turn(cluster: Simulation) -> None:
    turns_by_then: list[int] = []

    async def register_many() -> None:
        for number in range(200):
            await names.register(number)
        turns_by_then.append(len(turns))

    async def take_turns() -> None:
        while not turns_by_then:
            turns.append(None)
            send(this_process(), None)
            await receive()

    turns: list[None] = []
    cluster.spawn("a", register_many)
    cluster.spawn("a", take_turns)
    cluster.run_ms(PUSH_MS)

    assert turns_by_then and turns_by_then[0] >= 5


def test_name_of_a_killed_process_is_free_on_its_node_in_the_same_turn(cluster: Simulation) -> None:
    async def kill_and_look() -> None:
        pid = (await Adder.start(name=names.via("one"))).pid
        exit(pid, Kill())
        assert not is_alive(pid)
        assert (names.whereis("one"), names.lookup("one"), names.via("one").whereis()) == (None, None, None)
        await names.register("one")
        assert names.whereis("one") == this_process()

    cluster.run_on("a", kill_and_look)
