"""Commands ``node``, ``ls``, ``ping``, ``spawn`` and ``call`` with running nodes."""

import json
import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.command_line.commands import CommandHost, command_host
from tests.support.command_line.launcher import await_true
from tests.support.node_process import free_port
from zmqcluster.network.discovery.local import Local
from zmqcluster.runtime.current_node import node
from zmqcluster.tools.dashboard.watch import ClusterWatch
from zmqcluster.tools.monitoring import node_lists
from zmqcluster.tools.monitoring.hidden_node import run_hidden_node

pytestmark = pytest.mark.cluster

WORKERS = 40


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandHost]:
    """Two nodes on one host, with workers on both."""
    with command_host(tmp_path_factory.mktemp("run")) as host:
        shop = host.node("a@127.0.0.1", "--local", "--timing", "local", "--app", "tests.support.command_line.shop:Shop")
        app = ("--app", "tests.support.command_line.shop:busy", "--arg", str(WORKERS))
        busy = host.node("b@127.0.0.1", "--local", "--timing", "local", *app)
        assert shop.ready and busy.ready and busy.line() == "busy"
        yield host


@pytest.fixture
def host(tmp_path: Path) -> Iterator[CommandHost]:
    with command_host(tmp_path) as host:
        yield host


# --- node


def test_node_prints_its_endpoints_and_holds_its_name_until_it_stops(host: CommandHost) -> None:
    name = f"a@127.0.0.1:{free_port()}"
    first = host.node(name)
    assert first.ready.startswith(f"{name} listens at ipc:///") and first.ready.endswith(f" tcp://{name[2:]}")
    second = host.run("node", name)
    assert (second.code, second.out) == (2, "")
    assert re.search(rf"is in use: process {first.process.pid} .* tcp://{name[2:]}", second.err)
    assert first.stop() == 0
    assert "SIGTERM: shutting down gracefully" in first.log.read_text()


def test_node_of_workers_needs_a_store(host: CommandHost, tmp_path: Path) -> None:
    command = (f"a@127.0.0.1:{free_port()}", "--app", "tests.support.durable.client_shop:baskets")
    refused = host.run("node", *command)
    assert refused.code != 0 and "--store" in refused.err
    started = host.node(*command, "--store", str(tmp_path / "shop.db"))
    assert started.ready
    await_true((tmp_path / "shop.db").exists)
    assert started.stop() == 0


def test_node_with_static_and_import_then_it_connects_and_logs_it(host: CommandHost) -> None:
    names = [f"{letter}@127.0.0.1:{free_port()}" for letter in "ab"]
    static = ("--static", ",".join(names), "--import", "tests.support.command_line.shop")
    children = [host.node(name, *static) for name in names]
    assert all(child.ready for child in children)
    children[0].await_log(f"{names[0]}: {names[1]} is up")
    assert host.run("ping", names[1]).code == 0
    seen = host.run("ls", names[0], "--json")
    assert [(line["node"], line["state"]) for line in json.loads(seen.out)] == [(name, "up") for name in names]
    children[0].stop()
    children[1].await_log(f"{names[1]}: {names[0]} is down: left")


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (("no name",), "lacks '@host'"),
        (("a@127.0.0.1", "--app", "nonsense"), "written module:name"),
        (("a@127.0.0.1", "--app", "json:nothing"), "json has no nothing"),
        (("a@127.0.0.1", "--import", "no_such_module"), "cannot import no_such_module"),
        (("a@127.0.0.1", "--cookie-file", "/no/such/file"), "cookie file /no/such/file cannot be used"),
        (("a@192.0.2.1",), "without a cookie"),
    ],
)
def test_node_with_invalid_arguments_then_exit_code_2_and_the_reason(
    arguments: tuple[str, ...], problem: str, host: CommandHost
) -> None:
    ran = host.run("node", *arguments, ZMQCLUSTER_COOKIE=None)
    assert (ran.code, ran.out) == (2, "") and problem in ran.err


# --- ls


def test_ls_shows_peers_and_workers_of_each_node(pair: CommandHost) -> None:
    ran = pair.run("ls", "--json")
    lines = json.loads(ran.out)
    assert (ran.code, ran.err) == (0, "")
    assert [(line["node"], line["state"], line["peers"]) for line in lines] == [
        ("a@127.0.0.1", "up", 1),
        ("b@127.0.0.1", "up", 1),
    ]
    assert sum(line["workers"] for line in lines) == WORKERS and min(line["workers"] for line in lines) > 0


def test_ls_lists_nodes_without_topology_and_does_not_connect_them(host: CommandHost) -> None:
    names = [f"a@127.0.0.1:{free_port()}", "b@127.0.0.1"]
    children = [host.node(names[0]), host.node(names[1], "--local", "--timing", "local")]
    assert all(child.ready for child in children)
    time.sleep(2 * Local.interval_s)  # the second one has searched for peers
    lines = json.loads(host.run("ls", "--json").out)
    assert [(line["node"], line["state"], line["peers"]) for line in lines] == [(name, "up", 0) for name in names]
    assert host.run("ping", "a").code == 0
    assert children[0].stop() == 0
    assert [line["node"] for line in json.loads(host.run("ls", "--json").out)] == names[1:]


def test_ls_without_a_cookie_then_the_states_and_advice_to_see_more(pair: CommandHost) -> None:
    ran = pair.run("ls", ZMQCLUSTER_COOKIE=None)
    assert [line.split()[2] for line in ran.lines[1:]] == ["up", "up"]
    assert "to see peers and workers" in ran.err and "refused" not in pair.children[0].log.read_text()


def test_ls_of_nodes_without_a_cookie_needs_none(host: CommandHost) -> None:
    assert host.node("a@127.0.0.1", "--local", ZMQCLUSTER_COOKIE=None).ready
    ran = host.run("ls", "--json", ZMQCLUSTER_COOKIE=None)
    (line,) = json.loads(ran.out)
    assert (line["state"], line["peers"], line["workers"], ran.err) == ("up", 0, 0, "")


def test_ls_with_cluster_and_encryption_of_the_nodes(host: CommandHost) -> None:
    settings = ("--cluster", "shop", "--encryption", "none")
    assert host.node("a@127.0.0.1", "--local", *settings).ready
    (line,) = json.loads(host.run("ls", "--json", *settings).out)
    assert (line["state"], line["peers"]) == ("up", 0)


def test_ls_of_a_stopped_node_and_one_with_another_cookie(host: CommandHost) -> None:
    stopped = host.node("a@127.0.0.1", "--local")
    other = host.node("b@127.0.0.1", "--local", "--cookie", "another")
    assert stopped.ready and other.ready
    with stopped.paused():
        states = [line.split()[2] for line in host.run("ls").lines[1:]]
    assert states == ["stopped", "silent"]


def test_ls_of_a_node_whose_event_loop_is_blocked(host: CommandHost, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_lists, "STALLED_MS_MIN", 200)
    app = "tests.support.command_line.shop:hang"
    assert host.node("a@127.0.0.1", "--local", "--timing", "local", "--app", app).ready
    time.sleep(0.5)
    assert [line.split()[2] for line in host.run("ls").lines[1:]] == ["stalled"]


def test_ls_with_a_node_then_this_node_and_its_peers(pair: CommandHost) -> None:
    ran = pair.run("ls", "a")
    header, *lines = (line.split() for line in ran.lines)
    assert header == ["NODE", "STATE", "TYPE", "VERSION", "PEERS", "WORKERS"]
    assert [line[:-1] for line in lines] == [
        ["a@127.0.0.1", "up", "this", "1"],
        ["b@127.0.0.1", "up", "visible", "1", "1"],
    ]
    assert sum(int(line[-1]) for line in lines) == WORKERS


def test_commands_on_another_host_reach_a_peer_that_listens_at_a_free_port(host: CommandHost, monkeypatch) -> None:
    name = f"a@127.0.0.1:{free_port()}"
    first, second = host.node(name, "--local"), host.node("b@127.0.0.1", "--local")
    assert first.ready and second.ready
    first.await_log(f"{name}: b@127.0.0.1 is up")
    elsewhere = {"ZMQCLUSTER_RUN_DIR": str(host.elsewhere())}
    listed = host.run("ls", name, **elsewhere)
    assert listed.err == "" and listed.lines[-1].split() == ["b@127.0.0.1", "up", "visible", "1", "1", "0"]
    called = host.run("call", "--node", name, "donors/aisha", "give", **elsewhere)
    assert "no node runs workers of the kind 'donors'" in called.err and "b@127.0.0.1" not in called.err

    async def watched() -> list[str]:
        return await ClusterWatch(node(), [name]).reachable_members()

    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(host.elsewhere()))
    cookie = host.environment()["ZMQCLUSTER_COOKIE"]
    assert run_hidden_node(watched, purpose="dashboard", cookie=cookie) == [name, "b@127.0.0.1"]


# --- ping


def test_ping_prints_the_round_trip_times(pair: CommandHost) -> None:
    ran = pair.run("ping", "b", "--count", "3", "--every", "0")
    assert (ran.code, ran.err) == (0, "")
    assert all(re.fullmatch(r"b@127\.0\.0\.1 answers in \d+\.\d\d ms, protocol version 1", line) for line in ran.lines)
    assert len(ran.lines) == 3


@pytest.mark.parametrize(
    ("node", "cookie", "code", "problem"),
    [
        ("nobody", "", 2, "no node of this host is called 'nobody' in "),
        ("no@name@", "", 2, "node name 'no@name@'"),
        ("c@127.0.0.1:7", "", 1, "nobody listens there"),
        ("b", "another", 1, "does not share our cookie|has another cookie"),
    ],
)
def test_ping_of_a_node_that_is_missing_or_refuses_then_the_reason(
    node: str, cookie: str, code: int, problem: str, pair: CommandHost
) -> None:
    ran = pair.run("ping", node, **({"ZMQCLUSTER_COOKIE": cookie} if cookie else {}))
    assert (ran.code, ran.out) == (code, "") and re.search(problem, ran.err)


# --- spawn


def test_spawn_prints_the_pid_and_the_process_outlives_the_command(pair: CommandHost) -> None:
    ran = pair.run("spawn", "a", "tests.support.command_line.shop:archive", "2024-06", "--name", "archive")
    assert (ran.code, ran.err) == (0, "") and re.fullmatch(r"<a@127\.0\.0\.1 \d+\.\d+>\n", ran.out)
    again = pair.run("spawn", "a", "tests.support.command_line.shop:archive", "2024-06", "--name", "archive")
    assert again.code == 1 and "'archive' is held by" in again.err


@pytest.mark.parametrize(("month", "code", "reason"), [("now", 0, "Normal()"), ("13", 1, "Crashed")])
def test_spawn_with_wait_then_the_exit_reason(month: str, code: int, reason: str, pair: CommandHost) -> None:
    ran = pair.run("spawn", "b", "tests.support.command_line.shop:archive", month, "--wait")
    assert (ran.code, ran.err) == (code, "") and ran.lines[1].startswith(reason)


def test_spawn_of_a_function_that_is_not_exported_then_exit_code_1_and_the_reason(pair: CommandHost) -> None:
    ran = pair.run("spawn", "a", "os:getcwd")
    assert (ran.code, ran.out) == (1, "") and "os:getcwd" in ran.err


# --- call


@pytest.mark.parametrize(
    ("arguments", "answer"),
    [
        (("add", "5", "2.5"), '"7.50 EUR"'),
        (("add", "5", "currency=JOD"), '"5.00 JOD"'),
        (("add", 'currency="5"'), '"0.00 5"'),
        (("--request", '{"a": [1, null]}'), '{"asked": {"a": [1, null]}}'),
        (("--request", "plain"), '{"asked": "plain"}'),
    ],
)
def test_call_prints_the_answer_as_json(arguments: tuple[str, ...], answer: str, pair: CommandHost) -> None:
    ran = pair.run("call", "a/accounts", *arguments)
    assert (ran.code, ran.err, ran.out) == (0, "", f"{answer}\n")


def test_call_prints_an_answer_that_is_not_json_as_its_repr(pair: CommandHost) -> None:
    ran = pair.run("call", "a@127.0.0.1/accounts", "--request", "pid")
    assert ran.code == 0 and ran.out.startswith("{'asked': 'pid', 'pid': ")


def test_cast_prints_nothing_and_the_next_call_sees_its_effect(pair: CommandHost) -> None:
    assert pair.run("call", "b/accounts", "note", "hello", "--cast").out == ""
    assert pair.run("call", "b/accounts", "noted_so_far").out == '["hello"]\n'


@pytest.mark.parametrize(
    ("arguments", "code", "problem"),
    [
        (("a", "add"), 2, "written NODE/NAME"),
        (("a/accounts",), 2, "specify a method"),
        (("a/accounts", "add", "--request", "x"), 2, "specify a method"),
        (("a/accounts", "add", "--timeout", "-1"), 2, "--timeout takes a number of seconds greater than 0"),
        (("a/nobody", "add"), 1, "No process"),
        (("a/accounts", "subtract"), 1, "subtract"),
        (("a/accounts", "refuse"), 1, "not today"),
        (("c@127.0.0.1:7/accounts", "add"), 1, "nobody listens there"),
    ],
)
def test_call_that_fails_then_the_reason(
    arguments: tuple[str, ...], code: int, problem: str, pair: CommandHost
) -> None:
    ran = pair.run("call", *arguments)
    assert (ran.code, ran.out) == (code, "") and problem in ran.err


@pytest.mark.parametrize("options", [(), ("--cast",)])
def test_call_of_a_stopped_node_ends_at_its_timeout(options: tuple[str, ...], host: CommandHost) -> None:
    node = host.node("a@127.0.0.1", "--local")
    assert node.ready
    with node.paused():
        ran = host.run("call", "a/accounts", "add", "--timeout", "0.3", *options)
    assert ran.code == 1 and "no answer within 0.3 s" in ran.err
