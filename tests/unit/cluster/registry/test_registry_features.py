"""What a ClusterRegistry offers besides names: values, selection, listeners, metadata, resolve, wait_for."""

from collections.abc import Iterator
from typing import Any

import pytest

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.core import Exit
from zmqcluster.errors import ConfigError, EncodeError, NameTimeout, NoMeta, NotHeld
from zmqcluster.exits import NameConflict
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS
from zmqcluster.otp.registry import Entry, Registered, Row, Unregistered
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit, receive, spawn, trap_exits
from zmqcluster.runtime.process import register as register_local
from zmqcluster.runtime.process import self as this_process
from zmqcluster.testing import Simulation, note

PUSH_MS = 30  # a gossip message with its latency
HEAL_MS_MAX = 2_000  # to connect again after a cut


def chosen(key: str, first: Entry, second: Entry) -> Pid | None:
    note(f"resolve {key}")
    match key:
        case "last":
            return second.pid
        case "value":
            return max(first, second, key=lambda entry: entry.value).pid
        case "none":
            return None
        case "stranger":
            return Pid("x@h", 1, 1)
    raise ValueError(key)


names = ClusterRegistry("main", listeners=["listener"], meta={"region": "north"})
resolved = ClusterRegistry("resolved", resolve=chosen)


async def main() -> None:
    spawn(listen)
    await Supervisor.start_link([names, resolved])
    await receive(match=lambda _: False)


async def listen() -> None:
    register_local("listener")
    while True:
        match await receive():
            case Registered("main", key, pid, value):
                note(f"+ {key} {pid.node[0]} {value}")
            case Unregistered("main", key, pid):
                note(f"- {key} {pid.node[0]}")


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with Simulation(1, 3) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.eventually(lambda: all(len(simulation.node(n).nodes()) == 2 for n in simulation.names), 5_000)
        simulation.run_ms(DIGEST_MS)
        yield simulation


def holder(cluster: Simulation, node: str, key: Any, value: Any = None, registry: ClusterRegistry = names) -> Pid:
    """Start a process that holds ``key``; it notes the exit signals that it gets."""

    async def hold() -> None:
        trap_exits()
        while True:
            match await receive():
                case Exit(reason=NameConflict() as conflict):
                    note(f"lost {conflict.key} to {conflict.winner.node[0]}")
                case function:
                    function()

    async def register() -> Pid:
        pid = spawn(hold)
        await registry.register(key, pid, value)
        return pid

    return cluster.run_on(node, register)


def noted(cluster: Simulation, node: str = "", *, after: int = 0) -> list[str]:
    entries = cluster.trace.entries[after:]
    return [each.event for each in entries if each.node.startswith(node) and each.event[0] in "+-lr"]


# --- values


def test_update_value_then_every_node_sees_the_new_value_and_the_name_keeps_its_age(cluster: Simulation) -> None:
    pid = holder(cluster, "a", "k", 1)

    def update() -> None:
        assert names.update_value("k", lambda value: value + 1) == (2, 1)

    cluster.at("a", lambda: cluster.node("a").scheduler.deliver(pid, update))
    cluster.run_ms(DIGEST_MS + PUSH_MS)

    assert [cluster.at(name, lambda: names.lookup("k")) for name in cluster.names] == [(pid, 2)] * 3


def test_update_value_when_another_process_holds_the_key_then_it_raises(cluster: Simulation) -> None:
    holder(cluster, "a", "k", 1)

    async def update() -> None:
        with pytest.raises(NotHeld):
            names.update_value("k", lambda value: value + 1)
        await names.register("own", value=1)
        with pytest.raises(EncodeError):
            names.update_value("own", lambda value: object())
        assert names.lookup("own") == (this_process(), 1)

    cluster.run_on("a", update)


def test_select_and_match_then_they_find_names_of_all_nodes_by_key_and_value(cluster: Simulation) -> None:
    pids = [holder(cluster, node, ("donor", number), number) for number, node in enumerate("abc")]
    holder(cluster, "b", "other", "text")
    cluster.run_ms(DIGEST_MS + PUSH_MS)

    for node in cluster.names:
        rows = cluster.at(node, lambda: names.select(key=("donor", ...), value=int, where=lambda row: row.value > 0))
        assert sorted(rows) == [Row(("donor", 1), pids[1], 1), Row(("donor", 2), pids[2], 2)]
        assert cluster.at(node, lambda: names.count_select(pid=pids[0])) == 1
        assert cluster.at(node, lambda: names.match(("donor", 2), int)) == [Entry(pids[2], 2)]
        assert cluster.at(node, lambda: names.count_match(("donor", 2), str)) == 0
        assert cluster.at(node, lambda: names.match("nobody", ...)) == []


# --- listeners and waiting


def test_listener_when_names_come_and_go_then_each_node_has_each_change_once(cluster: Simulation) -> None:
    pid = holder(cluster, "a", "k", 7)
    cluster.run_ms(DIGEST_MS + PUSH_MS)
    cluster.at("a", lambda: exit(pid, NameConflict("", None, "", pid)))  # it traps this one
    cluster.crash("a")
    cluster.run_ms(HEAL_MS_MAX)

    for node in "bc":
        assert noted(cluster, node) == ["+ k a 7", "- k a"]


def test_listener_sees_the_loser_of_a_conflict_leave_first(cluster: Simulation) -> None:
    cluster.cut("a", "bc")
    cluster.run_ms(HEAL_MS_MAX)
    holder(cluster, "a", "k", "first")
    holder(cluster, "b", "k", "second")
    cluster.run_ms(PUSH_MS)
    cluster.heal()
    cluster.run_ms(HEAL_MS_MAX)

    assert noted(cluster, "a") == ["+ k a first"]
    assert noted(cluster, "c") == ["+ k b second", "- k b", "+ k a first"]
    assert sorted(noted(cluster, "b")) == ["+ k a first", "+ k b second", "- k b", "lost k to a"]


def test_wait_for_when_another_node_registers_the_name_later_then_its_pid(cluster: Simulation) -> None:
    waiting = cluster.spawn("b", lambda: wait("late"))
    cluster.run_ms(1_000)
    assert noted(cluster) == []
    pid = holder(cluster, "a", "late")
    cluster.run_ms(DIGEST_MS + PUSH_MS)

    assert f"resolved {pid}" in noted(cluster, "b")
    assert waiting is not None


async def wait(key: str) -> None:
    note(f"resolved {await names.wait_for(key)}")


def test_wait_for_when_nobody_comes_then_a_timeout_error_that_names_the_key(cluster: Simulation) -> None:
    async def wait() -> None:
        with pytest.raises(NameTimeout, match=r"No process has registered 'never' within 0.5 s") as caught:
            await names.wait_for("never", timeout_s=0.5)
        assert isinstance(caught.value, TimeoutError)

    cluster.run_on("a", wait)
    assert cluster.node("a").scheduler.node_local["zmqcluster.registry:main"].awaited == {}


# --- metadata


def metadata(cluster: Simulation, key: Any) -> list[Any]:
    return [cluster.at(name, lambda: names.get_meta(key, None)) for name in cluster.running]


def test_metadata_reaches_joining_and_partitioned_nodes(cluster: Simulation) -> None:
    assert metadata(cluster, "region") == ["north"] * 3
    cluster.cut("a", "bc")
    cluster.at("a", lambda: names.put_meta("region", "south"))
    cluster.run_ms(HEAL_MS_MAX)
    cluster.at("b", lambda: names.put_meta("region", "west"))
    cluster.at("b", lambda: names.put_meta("limit", 3))
    cluster.run_ms(PUSH_MS)
    assert metadata(cluster, "region") == ["south", "west", "west"]
    cluster.crash("c")
    cluster.heal()
    cluster.start("c", main)
    cluster.run_ms(HEAL_MS_MAX)
    assert metadata(cluster, "region") == ["west"] * 3
    assert metadata(cluster, "limit") == [3] * 3

    cluster.at("c", lambda: names.delete_meta("limit"))
    cluster.run_ms(PUSH_MS)
    assert metadata(cluster, "limit") == [None] * 3
    with pytest.raises(NoMeta):
        cluster.at("a", lambda: names.get_meta("limit"))


def test_last_write_of_metadata_wins_although_the_replicas_have_slept(cluster: Simulation) -> None:
    cluster.cut("a", "bc")
    cluster.run_ms(HEAL_MS_MAX)
    cluster.at("b", lambda: names.put_meta("region", "west"))
    cluster.run_ms(5_000)
    cluster.at("a", lambda: names.put_meta("region", "south"))
    cluster.heal()
    cluster.run_ms(HEAL_MS_MAX)
    assert metadata(cluster, "region") == ["south"] * 3


# --- resolve


@pytest.mark.parametrize(
    ("key", "values", "kept", "lost"),
    [
        ("last", (1, 2), "b", ["lost last to b"]),
        ("value", (9, 2), "a", ["lost value to a"]),
        ("value", (2, 9), "b", ["lost value to b"]),
        ("none", (1, 2), None, []),
        ("stranger", (1, 2), None, []),
        ("raises", (1, 2), None, []),
    ],
)
def test_resolve_is_called_once_after_a_heal_and_all_nodes_agree(
    cluster: Simulation, key: str, values: tuple[int, int], kept: str | None, lost: list[str]
) -> None:
    cluster.cut("a", "bc")
    cluster.run_ms(HEAL_MS_MAX)
    pids = {node: holder(cluster, node, key, value, resolved) for node, value in zip("ab", values, strict=True)}
    cluster.run_ms(PUSH_MS)
    cluster.heal()
    cluster.run_ms(HEAL_MS_MAX)

    expected = None if kept is None else pids[kept]
    assert [cluster.at(name, lambda: resolved.whereis(key)) for name in cluster.names] == [expected] * 3
    assert noted(cluster) == [f"resolve {key}", *lost]


# --- the arguments


@pytest.mark.parametrize("options", [{"listeners": [7]}, {"resolve": "last"}])
def test_option_when_it_is_invalid_then_config_error_names_the_registry(options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="ClusterRegistry"):
        ClusterRegistry("names", **options)


def test_meta_when_it_cannot_be_sent_then_encode_error() -> None:
    with pytest.raises(EncodeError):
        ClusterRegistry("names", meta={"key": object()})
