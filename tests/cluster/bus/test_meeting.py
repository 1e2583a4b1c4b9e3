"""Which programs with a Bus meet, and what they say if they do not. A run directory stands for a host, or a user."""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cookie import COOKIE
from tests.support.logged_program import WITHIN_S, Program
from tests.support.node_process import free_name, free_port
from tests.support.releases import NEW, OLD, needs_release

SERVER = """
with zc.Bus("f", {}) as bus:
    bus.serve("ping", lambda: "pong")
    print("ready")
    bus.wait()
"""
CALLER = """
with zc.Bus("f", {}) as bus:
    try:
        print("result:", bus.request("ping", timeout_s={}))
    except zc.NoMember as error:
        print("result:", error)
"""


class Programs:
    """Starts programs that have the same cookie, unless their arguments give another."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder, self._stack = folder, stack

    def start(self, source: str, *, user: str = "ada", python: str = NEW) -> Program:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ZMQCLUSTER_")}
        environment.pop("PYTHONPATH", None)
        environment |= {"ZMQCLUSTER_COOKIE": COOKIE, "ZMQCLUSTER_RUN_DIR": str(self._folder / user)}
        command = [python, "-u", "-c", f"import zmqcluster as zc\n{source}"]
        program = Program(command, self._folder, environment, self._folder / f"{secrets.token_hex(4)}.log")
        self._stack.callback(program.kill)
        return program

    def serve(self, arguments: str, *, python: str = NEW) -> Program:
        server = self.start(SERVER.format(arguments), python=python)
        server.expect("ready")
        return server

    def ask(self, arguments: str, *, timeout_s: float = 30, user: str = "ada", python: str = NEW) -> str:
        """Return all output of a program that makes one request."""
        caller = self.start(CALLER.format(arguments, timeout_s), user=user, python=python)
        assert caller.process.wait(WITHIN_S) == 0, caller.output()
        return caller.output()


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    with ExitStack() as stack:
        yield Programs(tmp_path, stack)


def listing(name: str) -> str:
    return f"topologies=[zc.Static([{name!r}])]"


def arguments_of(kind: str) -> str:
    """The listed hub is down."""
    lists = listing(free_name("hub"))
    return {"plain": "", "client": lists, "listener": f"name={free_name('cam')!r}, {lists}"}[kind]


def test_bus_listens_under_a_host_name(programs: Programs) -> None:
    name = f"hub@localhost:{free_port()}"
    programs.serve(f"name={name!r}")
    assert "result: pong" in programs.ask(listing(name), user="bob")


@pytest.mark.parametrize("port", ["", ":7100"])
def test_other_user_reaches_a_name_on_loopback_at_any_port(programs: Programs, port: str) -> None:
    name = f"hub{secrets.token_hex(4)}@127.0.0.1"
    programs.serve(f"name={name!r}")
    assert "result: pong" in programs.ask(listing(name + port), user="bob")


def test_other_user_without_an_address_is_told_why_nobody_serves(programs: Programs) -> None:
    programs.serve("")
    assert "programs of another user, such as root, are found only by" in programs.ask("", timeout_s=0.5, user="bob")


@pytest.mark.parametrize(("server", "caller"), [("client", "client"), ("listener", "plain"), ("plain", "listener")])
def test_buses_of_a_host_meet_whatever_they_list(programs: Programs, server: str, caller: str) -> None:
    programs.serve(arguments_of(server))
    assert "result: pong" in programs.ask(arguments_of(caller))


@pytest.mark.parametrize(
    ("server", "caller", "setting", "reason"),
    [
        ("plain", "client", "cookie='another cookie of 32 characters.'", "does not share our cookie"),
        ("plain", "plain", "cluster='other'", "is in the cluster 'other'"),
    ],
)
def test_another_cookie_or_cluster_stays_apart_quietly(
    programs: Programs, server: str, caller: str, setting: str, reason: str
) -> None:
    stranger = programs.serve(f"{setting}, {arguments_of(server)}")
    said = programs.ask(arguments_of(caller), timeout_s=1)
    assert f"runs on this host, but {reason}" in said
    assert "can't connect" not in said and "refused" not in said + stranger.output()


def test_node_of_the_host_is_not_drawn_into_the_listed_cluster(programs: Programs) -> None:
    programs.start("""
async def main():
    await zc.AsyncBus("f").serve("ping", lambda: "pong")
    print("ready")
    await zc.forever()
zc.run(main, name="shop@127.0.0.1", topologies=[zc.Local()])
""").expect("ready")
    assert "result: nobody serves" in programs.ask(arguments_of("client"), timeout_s=1)


def test_publisher_that_reaches_only_its_own_host_raises(programs: Programs) -> None:
    programs.serve("")
    hub = free_name("hub")
    publisher = programs.start(f"""
with zc.Bus("f", {listing(hub)}) as bus:
    bus.publish("n", bus.request("ping", timeout_s=30))
""")
    publisher.expect(f"NoConnectionError.*{hub}")


def test_listener_that_reaches_only_its_own_host_warns(programs: Programs) -> None:
    programs.serve("")
    hub = free_name("hub")
    publisher = programs.start(f"""
with zc.Bus("f", name="{free_name("camera")}", {listing(hub)}) as bus:
    bus.publish("n", bus.request("ping", timeout_s=30))
""")
    publisher.expect(f"may not have reached {hub}")
    assert publisher.process.wait(WITHIN_S) == 0


def test_listening_script_reaches_a_subscriber_that_dials_it(programs: Programs) -> None:
    """The script has met a program of its own host, which does not end its wait."""
    camera = f"camera@127.0.0.1:{free_port()}"
    programs.serve("")
    subscriber = programs.start(f"""
with zc.Bus("f", {listing(camera)}) as bus, bus.subscribe("n") as messages:
    print("subscribed")
    print("got", messages.get().value)
""", user="bob")
    subscriber.expect("subscribed")
    script = programs.start(f"""
with zc.Bus("f", name={camera!r}) as bus:
    bus.publish("n", bus.request("ping", timeout_s=30))
""")
    subscriber.expect("got pong")
    assert script.process.wait(WITHIN_S) == 0
    assert "may not have reached" not in script.output()


def test_command_that_names_a_node_does_not_settle_for_its_own_host(programs: Programs) -> None:
    programs.serve("")
    words = [sys.executable, "-m", "zmqcluster", "request", "f", "ping", "--node", free_name("hub")]
    programs.start(f"import os; os.execv({sys.executable!r}, {words!r})").expect("no node could be reached")


@needs_release
@pytest.mark.parametrize(("server", "caller"), [(OLD, NEW), (NEW, OLD)], ids=["old server", "old caller"])
def test_programs_of_the_last_release_meet_ours(programs: Programs, server: str, caller: str) -> None:
    name = free_name("hub")
    programs.serve(f"name={name!r}", python=server)
    assert "result: pong" in programs.ask("", python=caller)
    assert "result: pong" in programs.ask(listing(name), python=caller, user="bob")


@needs_release
def test_last_release_with_another_cookie_does_not_dial_a_bus_with_topologies(programs: Programs) -> None:
    ours = programs.serve(f"cookie='another cookie of 32 characters.', {arguments_of('client')}")
    said = programs.ask("", timeout_s=1, python=OLD)
    assert "runs on this host, but does not share our cookie" in said
    assert "can't connect" not in said and "refused" not in said
    assert ours.output() == "ready\n"
