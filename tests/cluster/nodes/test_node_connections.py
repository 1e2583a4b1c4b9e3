"""Nodes in OS processes on loopback: connect, kill, stop, leave, restart."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.node_process import WITHIN_S, NodeProcess, free_name
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import RunDirectories, socket_path

pytestmark = pytest.mark.cluster

SILENCE_S = Timing.local().silence_ms / 1000
Start = Callable[..., NodeProcess]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts nodes that share a run directory, and kills them at the end."""
    started: list[NodeProcess] = []

    def start(name: str, **options: str) -> NodeProcess:
        node = NodeProcess(name, tmp_path, **options)
        started.append(node)
        return node

    yield start
    for node in started:
        node.__exit__(None, None, None)


@pytest.fixture
def pair(start: Start) -> tuple[NodeProcess, NodeProcess]:
    a, b = start(free_name("a")), start(free_name("b"))
    assert a.ask(f"connect {b.name}") == "True"
    a.expect("up")
    b.expect("up")
    return a, b


def test_connect_twice_then_both_list_each_other_and_one_event(pair: tuple[NodeProcess, NodeProcess]) -> None:
    a, b = pair
    assert (a.ask("nodes"), b.ask("nodes")) == (b.name, a.name)
    assert a.ask(f"connect {b.name}") == a.ask(f"connect {a.name}") == "True"
    assert (a.events(), b.events()) == (["up b"], ["up a"])


def test_connect_with_another_cookie_then_false_and_logged_and_no_event(start: Start) -> None:
    a, b = start(free_name("a"), cookie="another"), start(free_name("b"))
    assert a.ask(f"connect {b.name}") == "False"
    assert (a.ask("nodes"), b.ask("nodes")) == ("", "")
    assert (a.events(), b.events()) == ([], [])
    a.await_log("cookie")
    assert "in time" not in a.log()
    b.await_log("refused a connection")


def test_kill_during_a_flood_then_node_up_first_and_node_down_last(start: Start) -> None:
    a, b = start(free_name("a")), start(free_name("b"))
    b.tell(f"flood {a.name} 100000000")
    a.expect("message 1")
    b.kill()
    a.expect("down")
    a.ask("nodes")
    events = [line.split(" ")[0] for line in a.lines]
    assert events == ["ready", "up", "message", "down", "="]
    assert a.events() == ["up b", "down b connection_closed"]


def test_killed_and_restarted_with_the_same_name_then_up_down_up(
    pair: tuple[NodeProcess, NodeProcess], start: Start
) -> None:
    a, b = pair
    b.kill()
    again = start(b.name)
    assert again.ask(f"connect {a.name}") == "True"
    a.expect("up")
    assert a.events() == ["up b", "down b connection_closed", "up b"]


@pytest.mark.parametrize("topology", ["", "local"])
def test_killed_while_its_forked_child_lives_then_down_at_once_and_the_name_is_free(
    topology: str, start: Start
) -> None:
    """A worker of a process pool is such a child; it has copies of all descriptors of its parent."""
    a, b = start(free_name("a")), start(free_name("b"), topology=topology)
    assert a.ask(f"connect {b.name}") == "True"
    child = int(b.ask("fork 60"))
    try:
        b.kill()
        assert a.expect("down").endswith("connection_closed")
        start(b.name, topology=topology)
        assert a.ask(f"connect {b.name}") == "True"
    finally:
        os.kill(child, signal.SIGKILL)  # raises if the child has ended too early


def test_no_file_descriptor_left_then_new_connections_wait_and_the_node_lives(
    pair: tuple[NodeProcess, NodeProcess], start: Start, tmp_path: Path
) -> None:
    """libzmq would abort the process if it got no descriptor for an accepted connection."""
    a, b = pair
    assert int(a.ask("exhaust")) > 100
    path = socket_path(tmp_path, a.name)
    deadline_s = time.monotonic() + WITHIN_S
    while path.exists():
        assert time.monotonic() < deadline_s
        time.sleep(0.01)
    c = start(free_name("c"))
    c.tell(f"connect {a.name}")
    time.sleep(0.5)  # it tries several times
    assert a.ask("nodes") == b.name
    assert a.events() == ["up b"] and b.events() == ["up a"]


def test_second_node_of_a_name_then_its_start_fails(pair: tuple[NodeProcess, NodeProcess], start: Start) -> None:
    a, b = pair
    start(b.name, expects="failed NameInUse")
    assert a.ask("nodes") == b.name and a.events() == ["up b"]


def test_stopped_process_then_silence_and_node_down_on_both_nodes(
    pair: tuple[NodeProcess, NodeProcess],
) -> None:
    a, b = pair
    b.signal(signal.SIGSTOP)
    try:
        assert a.expect("down").endswith("silence")
    finally:
        b.signal(signal.SIGCONT)
    b.expect("down")
    assert a.ask("nodes") == ""


def test_blocked_loop_then_no_node_down(pair: tuple[NodeProcess, NodeProcess]) -> None:
    """Heartbeats do not wait for the event loop."""
    a, b = pair
    b.ask(f"block {4 * SILENCE_S}")
    assert b.ask("nodes") == a.name
    assert a.ask("nodes") == b.name
    assert a.events() == ["up b"] and b.events() == ["up a"]
    assert "has been blocked" in a.log()


@pytest.mark.parametrize("how", ["stop", "SIGTERM"])
def test_stop_then_earlier_messages_arrive_and_node_down_left(how: str, pair: tuple[NodeProcess, NodeProcess]) -> None:
    a, b = pair
    b.tell(f"flood {a.name} 20000")
    a.expect("message 1")
    a.expect("message 20000")
    if how == "stop":
        assert b.ask("stop") == "stopped"
    else:
        b.signal(signal.SIGTERM)
    assert a.expect("down").endswith("left")


def test_disconnect_then_node_down_on_both_nodes_and_the_next_message_connects(
    pair: tuple[NodeProcess, NodeProcess],
) -> None:
    a, b = pair
    assert a.ask(f"disconnect {b.name}") == "True"
    a.expect("down")
    b.expect("down")
    b.tell(f"flood {a.name} 10")
    a.expect("message 10")
    b.expect("up")
    assert a.events() == ["up b", "down b disconnect", "up b"]
    assert b.events() == ["up a", "down a connection_closed", "up a"]


def test_local_topology_then_a_mesh_without_ports_or_names(start: Start, tmp_path: Path) -> None:
    nodes = [start(f"{name}@127.0.0.1", topology="local") for name in "abc"]
    for node in nodes:
        while len(node.events()) < 2:
            node.expect("up")
    nodes[0].kill()
    nodes[1].expect("down")
    nodes[2].expect("down")
    again = start("a@127.0.0.1", topology="local")
    again.expect("up")
    again.expect("up")
    assert [(entry.name[0], entry.is_alive) for entry in list_entries(RunDirectories(tmp_path))] == [
        ("a", True),
        ("b", True),
        ("c", True),
    ]
    assert [node.events() for node in nodes[1:]] == [
        [f"up {first}", f"up {second}", "down a connection_closed"]
        for first, second in [sorted_events(node) for node in nodes[1:]]
    ]


def sorted_events(node: NodeProcess) -> tuple[str, str]:
    """The nodes that came up first and second, in either order."""
    first, second = (event.removeprefix("up ") for event in node.events()[:2])
    return first, second


def test_static_topology_then_connected_again_after_a_kill(start: Start) -> None:
    names = [free_name("a"), free_name("b")]
    a, b = (start(name, topology=",".join(names)) for name in names)
    a.expect("up")
    b.expect("up")
    b.kill()
    a.expect("down")
    start(names[1])
    a.expect("up")
    assert a.events() == ["up b", "down b connection_closed", "up b"]
