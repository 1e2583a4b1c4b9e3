"""Command ``doctor``: each cause of a failed connection, with a node that has this fault."""

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import pytest

from tests.support.command_line.commands import CommandHost, NodeCommand, Result, command_host
from tests.support.node_process import free_name, free_port
from zmqcluster.network.transport.interface import Endpoints, TransportHandler
from zmqcluster.network.transport.zeromq.transport import ZmqTransport
from zmqcluster.tools.commands.doctor import EXIT_CODES
from zmqcluster.tools.monitoring import diagnosis

pytestmark = pytest.mark.cluster


NODES: dict[str, tuple[tuple[str, ...], dict[str, str | None]]] = {
    "well": (("--local", "--import", "tests.support.command_line.short_setup"), {}),
    "another cookie": ((), {"ZMQCLUSTER_COOKIE": "another"}),
    "no cookie": ((), {"ZMQCLUSTER_COOKIE": None}),
    "another version": (("--import", "tests.support.command_line.future_version"), {}),
    "another cluster": (("--cluster", "staging"), {}),
    "wrong clock": (("--import", "tests.support.command_line.broken_clock"), {}),
    "other networks": (("--allow", "192.0.2.0/24"), {}),
    "lost voters": (("--app", "tests.support.names.strong_node:vote_alone"), {}),
}


@pytest.fixture(scope="module")
def nodes() -> dict[str, str]:
    """The names of the nodes, by their faults."""
    return {problem: free_name(problem.split()[-1]) for problem in NODES}


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory, nodes: dict[str, str]) -> Iterator[CommandHost]:
    """A host on which all these nodes run."""
    with command_host(tmp_path_factory.mktemp("run")) as host:
        for problem, (options, changes) in NODES.items():
            host.node(nodes[problem], *options, **changes)
        assert all(child.ready.startswith(name) for child, name in zip(host.children, nodes.values(), strict=True))
        yield host


def child(host: CommandHost, problem: str) -> NodeCommand:
    return host.children[list(NODES).index(problem)]


def assert_cause(ran: Result, cause: str, *words: str) -> None:
    assert ran.lines[-1].startswith(f"cause: {cause}. "), ran
    assert (ran.code, ran.err) == (EXIT_CODES[cause], "")
    for word in words:
        assert word in ran.lines[-2]


def test_exit_codes_are_in_the_documentation() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/command-line.md").read_text("utf-8")
    assert all(f"| {code} | `{cause}` |" in page for cause, code in EXIT_CODES.items())


def test_doctor_of_a_healthy_node_then_exit_code_0(host: CommandHost, nodes: dict[str, str]) -> None:
    ran = host.run("doctor", nodes["well"])
    assert (ran.code, ran.err, ran.lines[-1]) == (0, "", "nothing is wrong")
    assert ran.lines[1:3] == ["connected, in version 1 of the protocol", "the clocks agree"]


@pytest.mark.parametrize(
    ("name", "problem"),
    [
        ("a@@127.0.0.1", "is not a host name"),
        ("a@no-such-host.invalid", "cannot be resolved"),
        ("nobody", "no node of this host is called 'nobody' in "),
    ],
)
def test_doctor_of_an_invalid_or_unknown_name(name: str, problem: str, host: CommandHost) -> None:
    assert_cause(host.run("doctor", name), "name", problem)


def test_doctor_of_a_node_with_another_name(host: CommandHost, nodes: dict[str, str]) -> None:
    name = nodes["well"]
    assert_cause(host.run("doctor", f"s{name}"), "name", f"this is {name}, not s{name}")


def test_doctor_of_a_wrong_port_then_it_says_where_the_node_listens(host: CommandHost, nodes: dict[str, str]) -> None:
    address = f"127.0.0.1:{free_port()}"
    wrong = f"well@{address}"
    found = f"nobody listens at tcp://{address}; on this host there is {nodes['well']} at "
    assert_cause(host.run("doctor", wrong), "port", found)


def test_doctor_of_a_server_that_is_not_a_node(host: CommandHost) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        ran = doctor_of(server, host, b"SSH-2.0-OpenSSH_9.6\r\n")
    assert_cause(ran, "port", "is not a node; it sent b'SSH-2.0-Op'")


def test_doctor_of_a_server_that_waits_for_a_request(host: CommandHost) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        ran = doctor_of(server, host, b"HTTP/1.0 200 OK\r\n\r\n", until=b"\r\n\r\n")
    assert_cause(ran, "port", "is not a node; it sent b'HTTP/1.0 2'")


def doctor_of(server: socket.socket, host: CommandHost, greeting: bytes, until: bytes = b"") -> Result:
    """Run the command for a server that receives ``until``, sends ``greeting`` and closes the connection."""
    stopped = False

    def serve() -> None:
        while not stopped:
            Thread(target=answer, args=(server.accept()[0],)).start()

    def answer(connection: socket.socket) -> None:
        received = b""
        with connection, contextlib.suppress(ConnectionError):
            while not received.endswith(until):
                received += (more := connection.recv(1_024))
                if not more:
                    return
            connection.sendall(greeting)

    thread = Thread(target=serve)
    thread.start()
    try:
        return host.run("doctor", f"a@127.0.0.1:{server.getsockname()[1]}")
    finally:
        stopped = True
        socket.create_connection(server.getsockname()).close()
        thread.join()


@pytest.mark.parametrize("problem", ["another cookie", "no cookie"])
def test_doctor_of_a_node_with_another_cookie_or_without_one(
    problem: str, host: CommandHost, nodes: dict[str, str]
) -> None:
    assert_cause(host.run("doctor", nodes[problem]), "cookie", "cookie")


def test_doctor_of_a_node_that_allows_only_other_networks(host: CommandHost, nodes: dict[str, str]) -> None:
    ran = host.run("doctor", nodes["other networks"], "--run-dir", str(host.elsewhere()))
    assert_cause(ran, "firewall", "closes the connection at once")


def test_doctor_of_a_node_with_another_protocol_version(host: CommandHost, nodes: dict[str, str]) -> None:
    ran = host.run("doctor", nodes["another version"])
    assert_cause(ran, "version", "this node speaks versions (7, 9), not (1, 1)")
    child(host, "another version").await_log("this node speaks versions (7, 9)")  # it logs the refusal too


def test_doctor_of_a_node_in_another_cluster(host: CommandHost, nodes: dict[str, str]) -> None:
    name = nodes["another cluster"]
    assert_cause(host.run("doctor", name), "cluster", "this is cluster 'staging', not 'zmqcluster'")
    assert host.run("doctor", name, "--cluster", "staging").code == 0


def test_doctor_of_a_node_with_a_wrong_clock(host: CommandHost, nodes: dict[str, str]) -> None:
    assert_cause(host.run("doctor", nodes["wrong clock"]), "clock", "its clock is 3,600.0 s ahead of ours")


def test_doctor_of_a_node_whose_voters_do_not_answer(host: CommandHost, nodes: dict[str, str]) -> None:
    ran = host.run("doctor", nodes["lost voters"])
    assert_cause(ran, "voters", "strong registry 'names': only 0 of 2 voters answer", "not x@127.0.0.1:1, y@")


def test_doctor_of_a_stopped_node(host: CommandHost, nodes: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(diagnosis, "ANSWER_S_MAX", 0.5)
    with child(host, "well").paused():
        assert_cause(host.run("doctor", nodes["well"]), "silent", "accepts the connection but sends nothing")


def test_doctor_of_a_node_behind_a_firewall_that_drops_packets(
    host: CommandHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A listener with a full queue drops packets as a firewall does; tests/netlab has a test with a real cut."""
    monkeypatch.setattr(diagnosis, "ANSWER_S_MAX", 0.5)
    monkeypatch.setattr(diagnosis, "DIAL_S_MAX", 0.5)
    with socket.socket() as full, contextlib.ExitStack() as fillers:
        full.bind(("127.0.0.1", 0))
        full.listen(0)
        for _ in range(3):
            filler = fillers.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(full.getsockname())
        ran = host.run("doctor", f"a@127.0.0.1:{full.getsockname()[1]}")
    assert_cause(ran, "firewall", "does not answer: packets to it are dropped")


def test_doctor_of_a_node_that_cannot_dial_back(
    host: CommandHost, nodes: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The hidden node announces an endpoint where nobody listens, as if a firewall blocked the way back."""
    opened = ZmqTransport.open
    closed = f"tcp://127.0.0.1:{free_port()}"

    async def open_elsewhere(transport: ZmqTransport, handler: TransportHandler) -> Endpoints:
        return Endpoints((closed,), (await opened(transport, handler)).gossip)

    monkeypatch.setattr(ZmqTransport, "open", open_elsewhere)
    assert_cause(host.run("doctor", nodes["well"]), "firewall", f"{nodes['well']} can't dial back: ")


def test_doctor_of_two_nodes_then_the_first_one_connects_to_the_second(
    host: CommandHost, nodes: dict[str, str]
) -> None:
    ran = host.run("doctor", nodes["well"], nodes["wrong clock"])
    assert ran.lines[-3].startswith("connected, in version 1")
    assert_cause(ran, "clock", "ahead of ours")
    ran = host.run("doctor", nodes["well"], nodes["another cookie"])
    assert f"seen from {nodes['well']}:" in ran.lines
    assert_cause(ran, "cookie")
    assert_cause(
        host.run("doctor", nodes["another cookie"], nodes["well"]), "cookie"
    )  # the first one refuses the hidden node


def test_doctor_accepts_short_names_for_nodes_of_this_host(host: CommandHost) -> None:
    assert_cause(host.run("doctor", "well", "clock"), "clock", "ahead of ours")
    assert_cause(host.run("doctor", "well", "nobody"), "name", "no node of this host is called 'nobody' in ")
