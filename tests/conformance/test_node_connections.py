"""Connections between nodes: connect, the mesh, node events, monitors, incarnations, refusals.

Whole nodes run on the memory network in virtual time, where a partition or a restart is one line. test_node_sockets.py
and tests/cluster test what needs sockets.
"""

import asyncio
import logging
from typing import Any

import pytest

from tests.support.nodes.memory_cluster import TIMING, A, B, C, MemoryCluster
from tests.support.nodes.memory_cluster import cluster as cluster
from zmqcluster.core import Down, Exit, call, cast
from zmqcluster.errors import ClusterError, ConfigError, NoConnectionError, UsageError
from zmqcluster.exits import NoConnection, NoProcess
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import DEADLOCKS, EARLIER, HIDDEN, MESH, TEXTS, WATCH, Terms
from zmqcluster.runtime.connections.node_monitors import SWEPT_MIN
from zmqcluster.runtime.current_node import monitor_node, monitor_nodes, nodes
from zmqcluster.runtime.lifecycle.first_process import start_first_process
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import forever, link, monitor, receive, send, trap_exits

D = "d@10.0.0.4:7100"
SETTLED_MS = 100  # more than any handshake on this network
CAPABILITIES = (  # nodes of the last release look for these
    *("failures", "signed", "metadata", "hosts", "strong", "trace"),
    *("errors", "receipts", "notes", "deadlines", "pressure", "mail", "shards", "indexes"),
    *("broadcasts", "arguments", "pick", "alive", "forgets", "letters", "greets", "stamps", "digests", "ends"),
    *("credit", "enums", "room"),
)


def subscribe(cluster: MemoryCluster, node: Node, **options: Any) -> list[Any]:
    """Subscribe a process of ``node`` to node events; return the list of all messages that it gets."""
    pid, inbox = cluster.inbox(node)
    node.monitor_nodes(pid, **options)
    return inbox


def fields(record: logging.LogRecord) -> dict[str, Any]:
    """The structured fields of a log record."""
    found: dict[str, Any] = vars(record)["zmqcluster"]
    return found


def events(inbox: list[Any]) -> list[str]:
    return [f"{type(each).__name__} {each.node[0]}" for each in inbox if isinstance(each, NodeUp | NodeDown)]


def settle(cluster: MemoryCluster) -> None:
    cluster.loop.run_ms(SETTLED_MS)


def failed_call(cluster: MemoryCluster, node: Node, dest: Any) -> Any:
    """The error of a call from a process of ``node``."""

    async def ask() -> Any:
        try:
            await call(dest, "hello", timeout_s=None)
        except ClusterError as error:
            return error

    _, ended = start_first_process(node, ask)
    return cluster.run(asyncio.wait_for(ended, 20))


# --- first use


def test_message_right_after_a_disconnect_then_connected_again(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    _, inbox = cluster.inbox(other)
    for text in ("first", "second", "third"):
        one.scheduler.deliver(("inbox", B), text)
        cluster.loop.run_ms(5)
        assert one.disconnect(B)
        cluster.loop.run_ms(1)
    assert inbox == ["first", "second", "third"]


def test_calls_to_a_missing_node_then_each_error_has_the_problem(cluster: MemoryCluster) -> None:
    node = cluster.node(A)
    failed = [failed_call(cluster, node, ("inbox", B)) for _ in range(4)]  # the last ones do not dial again
    assert [(type(each), each.node, each.problem) for each in failed] == [
        (NoConnectionError, B, "nobody listens there")
    ] * 4


def test_call_from_a_node_without_a_name_then_the_error_says_so(cluster: MemoryCluster) -> None:
    alone = cluster.start(Node())
    assert "it has no name" in failed_call(cluster, alone, ("inbox", B)).problem


@pytest.mark.parametrize("name", ["b", "b@", 5, None])
def test_use_of_a_malformed_node_name_then_config_error(name: Any, cluster: MemoryCluster) -> None:
    node = cluster.node(A)

    async def use() -> None:
        for send_it in (send, cast):
            with pytest.raises(ConfigError, match="node name"):
                send_it(("inbox", name), "hello")
        with pytest.raises(ConfigError, match="node name"):
            monitor(("inbox", name))
        with pytest.raises(ConfigError, match="node name"):
            await call(("inbox", name), "hello")

    _, ended = start_first_process(node, use)
    cluster.run(ended)


# --- connect, nodes, mesh


def test_connect_twice_and_to_itself_then_true_and_one_node_up(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    here, there = subscribe(cluster, one), subscribe(cluster, other)
    assert cluster.run(one.connect(B))
    settle(cluster)
    assert (one.nodes(), other.nodes()) == ([B], [A])
    assert cluster.run(one.connect(B)) and cluster.run(one.connect(A))
    settle(cluster)
    assert (here, there) == ([NodeUp(B)], [NodeUp(A)])


def test_nodes_of_each_kind(cluster: MemoryCluster) -> None:
    one, _, hidden = cluster.node(A), cluster.node(B), cluster.node(C, hidden=True)
    assert (one.nodes(), one.nodes("connected"), one.nodes("this", "known")) == ([], [], [A])
    assert cluster.run(one.connect(B)) and cluster.run(hidden.connect(A))
    settle(cluster)
    assert (one.nodes(), one.nodes("visible"), one.nodes("hidden")) == ([B], [B], [C])
    assert one.nodes("connected") == one.nodes("visible", "hidden") == [B, C]
    assert (one.nodes("this"), one.nodes("known")) == ([A], [A, B, C])
    assert (hidden.nodes(), hidden.nodes("hidden")) == ([A], [])
    one.disconnect(B)
    assert (one.nodes(), one.nodes("known")) == ([], [A, B, C])
    with pytest.raises(ConfigError, match="'dead'"):
        one.nodes("dead")  # type: ignore[arg-type]


def test_node_without_a_name_then_not_alive_and_it_lists_only_itself(cluster: MemoryCluster) -> None:
    alone, named = Node(), cluster.node(A)
    cluster.start(alone)
    assert not alone.is_alive and named.is_alive
    assert (alone.nodes(), alone.nodes("known", "this")) == ([], ["nonode@nohost"])
    with pytest.raises(UsageError, match="has a name"):
        alone.monitor_node(B, alone.scheduler.spawn(forever()))
    cluster.run(named.stop())
    assert not named.is_alive


def test_connect_with_another_cookie_then_false_and_no_event_and_both_nodes_log_it(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    stranger, node = cluster.node(A, cookie=b"other"), cluster.node(B)
    inboxes = subscribe(cluster, stranger), subscribe(cluster, node)
    began_ms = cluster.loop.now_ms
    with caplog.at_level(logging.INFO, "zmqcluster.node"):
        assert cluster.run(stranger.connect(B)) is False
    assert cluster.loop.now_ms - began_ms < SETTLED_MS
    settle(cluster)
    assert inboxes == ([], []) and stranger.nodes() == node.nodes() == []
    refused, refused_connection = sorted(map(fields, caplog.records), key=lambda each: str(each["node"]))
    assert refused == {
        "event": "node.refused",
        "node": A,
        "peer": B,
        "reason": "cookie",
        "detail": "it does not share our cookie",
        "by_peer": True,
    }
    assert (refused_connection["event"], refused_connection["node"]) == (
        "door.refused",
        B,
    )  # before it is authenticated, a peer has no name
    assert stranger.last_problem(B) == "it does not share our cookie" and node.last_problem(A) is None


def test_repeated_refusals_then_one_log_line_a_minute(cluster: MemoryCluster, caplog: pytest.LogCaptureFixture) -> None:
    stranger, node = cluster.node(A, cookie=b"other"), cluster.node(B)

    def refusals() -> int:
        for _ in range(20):
            assert cluster.run(stranger.connect(B)) is False
        return sum(fields(each)["event"] == "door.refused" for each in caplog.records)

    assert (refusals(), refusals()) == (1, 1)
    cluster.loop.run_ms(60_000)
    assert refusals() == 2 and node.counters["auth_failed"] == 60


def test_connect_to_one_of_two_connected_nodes_then_connected_to_both(cluster: MemoryCluster) -> None:
    a, b, c = cluster.node(A), cluster.node(B), cluster.node(C)
    inboxes = [subscribe(cluster, node) for node in (a, b, c)]
    cluster.joined(a, b)
    assert cluster.run(c.connect(A))
    settle(cluster)
    assert [node.nodes() for node in (a, b, c)] == [[B, C], [A, C], [A, B]]
    assert [sorted(events(inbox)) for inbox in inboxes] == [
        ["NodeUp b", "NodeUp c"],
        ["NodeUp a", "NodeUp c"],
        ["NodeUp a", "NodeUp b"],
    ]
    assert b.terms(C) == Terms(1, tuple(sorted((MESH, *CAPABILITIES, TEXTS, EARLIER, DEADLOCKS, WATCH))))


def test_connect_two_pairs_then_one_mesh_of_four(cluster: MemoryCluster) -> None:
    a, b, c, d = (cluster.node(name) for name in (A, B, C, D))
    cluster.joined(a, b)
    cluster.joined(c, d)
    assert cluster.run(b.connect(D))
    settle(cluster)
    assert [len(node.nodes()) for node in (a, b, c, d)] == [3, 3, 3, 3]


@pytest.mark.parametrize("options", [{"connect_all": False}, {"hidden": True}])
@pytest.mark.parametrize("apart", [A, B, C])
def test_hidden_node_or_without_connect_all_then_no_mesh_with_it(
    apart: str, options: dict[str, bool], cluster: MemoryCluster
) -> None:
    a, b, c = (cluster.node(name, **(options if name == apart else {})) for name in (A, B, C))
    assert cluster.run(a.connect(B)) and cluster.run(c.connect(A))
    settle(cluster)
    assert [node.nodes("connected") for node in (a, b, c)] == [[B, C], [A], [A]]


def test_unreachable_neighbour_then_dialled_once(cluster: MemoryCluster) -> None:
    a, b, c = cluster.node(A), cluster.node(B), cluster.node(C)
    cluster.joined(a, b)
    cluster.network.stall(B)
    assert cluster.run(c.connect(A))
    cluster.loop.run_ms(TIMING.silence_ms // 2)
    assert c.nodes() == [A] and c.links and next(c.links._attempts) == 3


def test_neighbour_that_said_goodbye_then_not_dialled(cluster: MemoryCluster) -> None:
    a, b, c = cluster.node(A), cluster.node(B), cluster.node(C)
    cluster.joined(a, b)
    assert cluster.run(c.connect(A))
    settle(cluster)
    cluster.run(b.stop())
    assert c.links
    attempts = next(c.links._attempts)
    c.disconnect(A)
    assert cluster.run(c.connect(A))
    settle(cluster)
    assert c.nodes() == [A] and next(c.links._attempts) == attempts + 2


def test_many_nodes_connect_at_once_then_one_node_up_for_each_peer(cluster: MemoryCluster) -> None:
    names = [f"n{number}@10.0.1.{number}:7100" for number in range(1, 7)]
    all_nodes = [cluster.node(name) for name in names]
    inboxes = [subscribe(cluster, node) for node in all_nodes]

    async def connect() -> list[bool]:
        return await asyncio.gather(*(node.connect(name) for node in all_nodes for name in names))

    assert all(cluster.run(connect()))
    cluster.loop.run_ms(5_000)
    for node, inbox in zip(all_nodes, inboxes, strict=True):
        assert sorted(inbox, key=lambda event: event.node) == [NodeUp(name) for name in names if name != node.name]


# --- events


def test_node_up_before_the_first_message_and_node_down_after_the_last(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    inbox = subscribe(cluster, one)

    async def flood() -> None:
        for number in range(10_000):
            send(("inbox", A), number)
            if number % 50 == 0:
                await asyncio.sleep(0.001)

    other.scheduler.spawn(flood())
    cluster.loop.run_ms(100)
    cluster.network.crash(B)
    settle(cluster)
    numbers = inbox[1:-1]
    assert (inbox[0], inbox[-1]) == (NodeUp(B), NodeDown(B, nodedown_reasons.CONNECTION_CLOSED))
    assert len(numbers) > 1_000 and numbers == list(range(len(numbers)))


def test_node_events_agree_with_nodes_and_alternate(cluster: MemoryCluster) -> None:
    seen: list[tuple[str, list[str]]] = []

    async def watch() -> None:
        monitor_nodes()
        while True:
            event = await receive()
            seen.append((type(event).__name__, nodes()))

    one, other = cluster.node(A), cluster.node(B)
    one.scheduler.spawn(watch())
    settle(cluster)
    cluster.joined(one, other)
    one.disconnect(B)
    settle(cluster)
    cluster.joined(one, other)
    settle(cluster)
    assert seen == [("NodeUp", [B]), ("NodeDown", []), ("NodeUp", [B])]


def test_repeated_monitor_nodes_then_a_copy_each_and_false_ends_all_of_that_type(cluster: MemoryCluster) -> None:
    one, other, hidden = cluster.node(A), cluster.node(B), cluster.node(C, hidden=True)
    pid, inbox = cluster.inbox(one)
    one.monitor_nodes(pid)
    one.monitor_nodes(pid)
    one.monitor_nodes(pid, node_type="all")
    one.monitor_nodes(pid, node_type="hidden")
    cluster.joined(one, other)
    assert cluster.run(hidden.connect(A))
    settle(cluster)
    assert inbox == [NodeUp(B)] * 3 + [NodeUp(C, "hidden")] * 2
    inbox.clear()
    one.monitor_nodes(pid, False)
    cluster.run(hidden.stop())
    one.disconnect(B)
    settle(cluster)
    assert inbox == [NodeDown(C, nodedown_reasons.LEFT, "hidden")] * 2 + [NodeDown(B, nodedown_reasons.DISCONNECT)]
    inbox.clear()
    one.monitor_nodes(pid, False, node_type="all")
    one.monitor_nodes(pid, False, node_type="hidden")
    cluster.joined(one, other)
    assert inbox == []


def test_unknown_node_type_then_config_error_and_no_subscription(cluster: MemoryCluster) -> None:
    node, other = cluster.node(A), cluster.node(B)
    pid, inbox = cluster.inbox(node)
    for flag in (True, False):
        with pytest.raises(ConfigError, match="'invisible'"):
            node.monitor_nodes(pid, flag, node_type="invisible")  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="not a process of"):
        node.monitor_nodes(Pid(B, 1, 5))
    cluster.joined(node, other)
    assert inbox == []


def test_ended_subscribers_then_removed(cluster: MemoryCluster) -> None:
    node, other = cluster.node(A), cluster.node(B)

    async def dies() -> None:
        monitor_nodes()
        monitor_nodes(node_type="hidden")
        monitor_node(B)

    for _ in range(20 * SWEPT_MIN):
        node.scheduler.spawn(dies())
        cluster.loop.run_ms(1)
    assert len(node._subscriptions.processes) <= 2 * SWEPT_MIN + 2
    assert len(node._monitors) <= SWEPT_MIN + 1
    cluster.joined(node, other)
    node.disconnect(B)
    assert len(node._monitors) == 0


def test_monitor_of_a_missing_node_then_node_down_each_time(cluster: MemoryCluster) -> None:
    node = cluster.node(A)
    pid, inbox = cluster.inbox(node)
    for _ in range(3):
        node.monitor_node(B, pid)
    settle(cluster)
    assert inbox == [NodeDown(B, nodedown_reasons.UNREACHABLE)] * 3


def test_monitor_of_a_node_then_connected_and_one_node_down_each_at_its_end(cluster: MemoryCluster) -> None:
    node, other = cluster.node(A), cluster.node(B)
    pid, inbox = cluster.inbox(node)
    for _ in range(3):
        node.monitor_node(B, pid)
    settle(cluster)
    assert (node.nodes(), inbox) == ([B], [])
    node.monitor_node(B, pid, False)
    cluster.run(other.stop())
    settle(cluster)
    assert inbox == [NodeDown(B, nodedown_reasons.LEFT)] * 2
    cluster.node(B)
    assert cluster.run(node.connect(B))
    node.disconnect(B)
    settle(cluster)
    assert len(inbox) == 2


def test_monitor_of_a_hidden_node_of_itself_and_of_a_malformed_name(cluster: MemoryCluster) -> None:
    node, hidden = cluster.node(A), cluster.node(C, hidden=True)
    pid, inbox = cluster.inbox(node)
    node.monitor_node(C, pid)
    node.monitor_node(A, pid)
    settle(cluster)
    cluster.run(hidden.stop())
    settle(cluster)
    assert inbox == [NodeDown(C, nodedown_reasons.LEFT, "hidden")]
    with pytest.raises(ConfigError):
        node.monitor_node("nonsense", pid)
    node.monitor_node(B, pid, False)  # there is no monitor to remove


# --- incarnations


def restarted(cluster: MemoryCluster, other: Node) -> tuple[Node, list[Any]]:
    """Restart ``other``; its new processes reuse the ids of the old ones. Return it, and what they receive."""
    cluster.network.crash(B)
    settle(cluster)
    again = cluster.node(B)
    received: list[Any] = []

    async def listen() -> None:
        while True:
            received.append(await receive())

    for _ in range(5):
        again.scheduler.spawn(listen())
    settle(cluster)
    return again, received


def test_old_pid_of_a_restarted_node_then_noproc_and_no_new_process_gets_a_message(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    old = other.scheduler.spawn(forever())
    again, received = restarted(cluster, other)
    assert old.id in [pid.id for pid in again.scheduler.pids()]
    cluster.joined(one, again)
    signals: list[Any] = []

    async def use_it() -> None:
        trap_exits(True)
        send(old, "for the dead")
        ref = monitor(old)
        link(old)
        signals.extend([await receive(), await receive()])
        assert {type(each) for each in signals} == {Down, Exit}
        assert ref in [each.ref for each in signals if isinstance(each, Down)]

    one.scheduler.spawn(use_it())
    settle(cluster)
    assert [each.reason for each in signals] == [NoProcess(), NoProcess()] and received == []


def test_first_message_to_an_old_pid_then_connected_and_noproc(cluster: MemoryCluster) -> None:
    """It connects to the new incarnation."""
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    old = other.scheduler.spawn(forever())
    _, received = restarted(cluster, other)
    assert one.nodes() == []
    reasons: list[Any] = []

    async def use_it() -> None:
        send(old, "for the dead")
        monitor(old)
        reasons.append((await receive()).reason)

    one.scheduler.spawn(use_it())
    settle(cluster)
    assert (one.nodes(), reasons, received) == ([B], [NoProcess()], [])


def test_messages_of_an_ended_session_then_none_arrives_in_the_next(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    inbox = subscribe(cluster, one)
    cluster.joined(one, other)
    sent = []

    async def number() -> None:
        for life in range(4):
            for each in range(200):
                send(("inbox", A), (life, each))
                sent.append((life, each))
                await asyncio.sleep(0.0005)
            other.disconnect(A) if life % 2 else cluster.network.reset(B, A)  # while messages are on the way

    other.scheduler.spawn(number())
    cluster.loop.run_ms(3_000)
    other.disconnect(A)
    settle(cluster)
    sessions: list[list[Any]] = []
    for event in inbox:
        if isinstance(event, NodeUp):
            sessions.append([])
        elif isinstance(event, tuple):
            sessions[-1].append(event)
    received = [message for session in sessions for message in session]
    assert len(sessions) >= 4 and received == sorted(set(received)) and len(received) > len(sent) // 2
    assert events(inbox) == ["NodeUp b", "NodeDown b"] * len(sessions)


def test_lost_connection_then_noconnection_for_links_and_monitors(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    remote = other.scheduler.spawn(forever())
    reasons: list[Any] = []

    async def use_it() -> None:
        trap_exits(True)
        monitor(remote)
        link(remote)
        for _ in range(2):
            reasons.append((await receive(Down | Exit)).reason)

    one.scheduler.spawn(use_it())
    settle(cluster)
    one.disconnect(B)
    settle(cluster)
    assert reasons == [NoConnection(B)] * 2


def test_node_with_the_name_of_a_peer_and_another_cookie_then_refused(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    inbox = subscribe(cluster, one)
    claimer = cluster.network.transport("b@10.0.0.9:7100", cookie=b"wrong")
    impostor = cluster.start(Node(B, transport=claimer, timing=TIMING, incarnation=77))
    assert cluster.run(impostor.connect(A)) is False
    settle(cluster)
    assert (one.nodes(), impostor.nodes(), inbox) == ([B], [], [])
    assert one.counters["auth_failed"] > 0


def test_restart_before_the_end_was_noticed_then_node_down_before_node_up(cluster: MemoryCluster) -> None:
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    inbox = subscribe(cluster, one)
    # Its host disappears without closing the connection, and the node starts again at the same address.
    cluster.network.stall(B)
    cluster.network.remove(other._transport)  # type: ignore[arg-type]
    cluster.loop.run_ms(2 * TIMING.beat_ms + 1)  # no process starts sooner
    again = Node(B, transport=cluster.network.transport(B), timing=TIMING, incarnation=99)
    cluster.nodes.append(again)
    cluster.network.resume(B)
    cluster.run(again.start())
    assert cluster.run(again.connect(A))
    settle(cluster)
    assert inbox[:2] == [NodeDown(B, nodedown_reasons.INCARNATION), NodeUp(B)] and one.nodes() == [B]


def test_second_node_of_a_name_at_another_address_then_refused_until_the_first_ends(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """The error has the address of the first."""
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    inbox = subscribe(cluster, one)
    second = cluster.start(
        Node(B, transport=cluster.network.transport("b@10.0.0.9:7100"), timing=TIMING, incarnation=77)
    )
    with caplog.at_level(logging.WARNING, "zmqcluster.node"):
        assert cluster.run(second.connect(A)) is False
    settle(cluster)
    assert (inbox, one.nodes(), other.nodes(), second.nodes()) == ([], [B], [A], [])
    problem = "b@10.0.0.2:7100 is connected already, from tcp://10.0.0.2:7100"
    assert second.last_problem(A) == f"refused: {problem}"
    assert [fields(record)["reason"] for record in caplog.records] == ["taken", "taken"]
    assert all(problem in record.getMessage() for record in caplog.records)
    cluster.run(other.stop())
    assert cluster.run(second.connect(A))
    settle(cluster)
    assert inbox == [NodeDown(B, nodedown_reasons.LEFT), NodeUp(B)]


def test_stop_after_a_reconnect_then_it_waits_for_the_answer_to_its_goodbye(cluster: MemoryCluster) -> None:
    """Otherwise its sockets close before the goodbye and earlier messages are sent."""
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    other.disconnect(A)
    settle(cluster)
    assert cluster.run(other.connect(A))
    settle(cluster)
    inbox = subscribe(cluster, one)
    cluster.run(other.stop())
    assert inbox == [NodeDown(B, nodedown_reasons.LEFT)]


def test_watch_callback_that_raises_then_logged_and_the_sessions_are_not_affected(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    one, other = cluster.node(A), cluster.node(B)
    received: list[object] = []

    def fail(event: object) -> None:
        raise ValueError(f"not for {event}")

    one.watch(fail)
    one.watch(received.append)
    assert cluster.run(one.connect(B))
    settle(cluster)
    cluster.run(other.stop())
    assert received == [NodeUp(B), NodeDown(B, nodedown_reasons.LEFT)]
    logged = [record.levelname for record in caplog.records if "raised an exception for" in record.getMessage()]
    assert logged == ["ERROR"] * 2


def test_no_common_version_then_refused_and_both_nodes_log_why(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    old = cluster.node(A)
    new = Node(B, transport=cluster.network.transport(B), timing=TIMING, incarnation=5)
    new.versions = (2, 3)
    cluster.start(new)
    with caplog.at_level(logging.WARNING, "zmqcluster.node"):
        assert cluster.run(old.connect(B)) is False
        assert cluster.run(new.connect(A)) is False
    said = {(each["node"][0], each["by_peer"], each["detail"]) for each in map(fields, caplog.records)}
    new_says, old_says = "this node speaks versions (2, 3), not (1, 1)", "this node speaks versions (1, 1), not (2, 3)"
    assert said == {("b", False, new_says), ("a", True, new_says), ("a", False, old_says), ("b", True, old_says)}
    assert old.last_problem(B) == f"refused: {new_says}"


def test_session_up_and_down_then_structured_log_records(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    one, other = cluster.node(A), cluster.node(B)
    with caplog.at_level(logging.INFO, "zmqcluster.node"):
        cluster.joined(one, other)
        cluster.run(other.stop())
        settle(cluster)
    up, down = (each for each in map(fields, caplog.records) if each["node"] == A)
    assert up == {
        "event": "node.up",
        "node": A,
        "peer": B,
        "node_type": "visible",
        "incarnation": 2,
        "version": 1,
        "capabilities": (MESH, *CAPABILITIES, TEXTS, EARLIER, DEADLOCKS, WATCH),
        "links": ("tcp://10.0.0.2:7100",),
    }
    assert down.items() >= {"event": "node.down", "node": A, "peer": B, "reason": "left"}.items()


def test_capabilities_of_one_node_only_then_not_agreed_on(cluster: MemoryCluster) -> None:
    one = cluster.node(A)
    other = cluster.node(B, hidden=True)
    assert cluster.run(one.connect(B))
    assert one.terms(B) == Terms(1, tuple(sorted((*CAPABILITIES, TEXTS, EARLIER))))
    assert one.terms(C) is None
    assert HIDDEN in other.capabilities
