"""Text screen of ``top``, from invented data; tests/cluster runs the command."""

from dataclasses import replace

import zmqcluster as zc
from tests.support.command_line.inspected_node import NODE, PROCESS
from zmqcluster.core import Gap
from zmqcluster.tools.monitoring.inspect import Branch, Event, Peer, RegistryInfo
from zmqcluster.tools.monitoring.top import screen


def test_screen_shows_the_node_and_its_processes_in_columns() -> None:
    lines = list(screen(NODE, [], [PROCESS, replace(PROCESS, names=(), current=None)]))
    assert lines == [
        "a@h:1  os pid 4711  2 processes  0 dropped messages",
        "",
        "",
        "PROCESS  NAME      STATUS   QUEUED  MEMORY  LINKS  CURRENT",
        "5.0      accounts  waiting  12      3.0 kB  0      main:3",
        "5.0      Ledger    waiting  12      3.0 kB  0",
    ]


def test_screen_shows_indented_trees_and_counts_children_above_the_limit() -> None:
    child = Branch("accounts", PROCESS.pid, "Ledger", ("accounts",), "worker", "running")
    gone = Branch("archive", None, "", (), "worker", "stopped")
    root = Branch(None, PROCESS.pid, "Books", (), "supervisor", "running", (child, gone), 7)
    assert list(screen(NODE, [root], []))[2:7] == [
        "Books",
        "  Ledger (accounts)",
        "  - (archive)  stopped",
        "  ... and 7 more",
        "",
    ]


def test_screen_shows_peers_registries_and_protocol_errors() -> None:
    node = replace(
        NODE,
        peers=(Peer("b@h:2", 1_500, 20, 0, 3),),
        registries=(RegistryInfo("names", "cluster", 9),),
        counters={"refused": 2, "auth_failed": 0},
    )
    assert list(screen(node, [], [PROCESS]))[1:4] == [
        "protocol errors: 2 refused",
        "  connected to b@h:2: sent 1.5 kB, received 20 B, waiting 0 B",
        "  registry names (cluster): 9",
    ]
    assert list(screen(node, [], [PROCESS]))[-1] == "... and 1 more with equal or shorter queues"


def test_screen_shortens_long_labels() -> None:
    row = list(screen(NODE, [], [replace(PROCESS, names=(), label="x" * 200)]))[4]
    assert "x" * 60 + "…" in row and "x" * 61 not in row


def test_screen_shows_the_last_events_of_the_node() -> None:
    events = [Event(number, 0, "node.up", "good", "b@h:2", f"is up {number}\ntrace") for number in range(9)]
    lines = list(screen(NODE, [], [PROCESS], events))
    assert [line[10:] for line in lines[1:6]] == [f" b@h:2 is up {number}" for number in range(4, 9)]


async def test_a_lagging_process_shows_its_losses_and_the_size_of_its_queue(node: zc.Node) -> None:
    pubsub = zc.PubSub("factory")
    await zc.Supervisor.start_link([pubsub.child_spec()])
    pubsub.subscribe("frames")
    node.scheduler.routes["zmqcluster.pubsub:factory"].report_gap("frames", Gap(100, "slow"))
    assert (await zc.receive()).count == 100
    pubsub.unsubscribe("frames")
    async with pubsub.listen("frames", backlog_max=4):
        for _ in range(10):
            pubsub.broadcast("frames", bytes(1_000_000))
        assert zc.inspect.node().dropped_messages == 106
        assert zc.inspect.processes("memory_bytes", 1)[0].memory_bytes > 4_000_000
