"""Nodes and commands of one user find each other, whatever their environments are."""

import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.command_line.commands import CommandHost, command_host
from tests.support.node_process import WITHIN_S, free_name

pytestmark = pytest.mark.cluster


@pytest.fixture
def host() -> Iterator[CommandHost]:
    with tempfile.TemporaryDirectory(prefix="zc-") as folder, command_host(Path(folder)) as host:
        yield host


def service(host: CommandHost) -> dict[str, str | None]:
    """The environment of a system service, with a temporary directory of its own."""
    (host.run_dir / "tmp").mkdir(exist_ok=True)
    return {"ZMQCLUSTER_RUN_DIR": None, "XDG_RUNTIME_DIR": None, "TMPDIR": str(host.run_dir / "tmp")}


def login(host: CommandHost) -> dict[str, str | None]:
    """The environment of a login shell."""
    (host.run_dir / "login").mkdir(exist_ok=True)
    return {"ZMQCLUSTER_RUN_DIR": None, "XDG_RUNTIME_DIR": str(host.run_dir / "login"), "TMPDIR": None}


def test_service_then_found_from_a_login_shell_and_its_name_is_taken_there(host: CommandHost) -> None:
    name = f"service-{os.getpid()}"
    node = host.node(f"{name}@127.0.0.1", "--local", **service(host))
    assert node.ready
    assert f"{name}@127.0.0.1 " in host.run("ls", **login(host)).out
    assert host.run("ping", name, **login(host)).code == 0
    second = host.run("node", f"{name}@127.0.0.1", **login(host))
    assert (second.code, f"process {node.process.pid} of this host runs it" in second.err) == (2, True)
    other = host.node(f"login-{os.getpid()}@127.0.0.1", "--local", **login(host))
    other.await_log(f"{name}@127.0.0.1 is up")


def test_end_of_the_login_session_then_its_node_is_still_found(host: CommandHost) -> None:
    """Its run directory is removed, and comes back with the next session."""
    name = f"session-{os.getpid()}"
    assert host.node(f"{name}@127.0.0.1", "--local", **login(host)).ready
    shutil.rmtree(host.run_dir / "login")
    assert host.run("ping", name, **service(host)).code == 0
    entry = host.run_dir / "login" / "zmqcluster" / "nodes" / f"{name}@127.0.0.1.json"
    (host.run_dir / "login").mkdir(exist_ok=True)
    deadline_s = time.monotonic() + WITHIN_S
    while not entry.exists():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


def test_nothing_found_then_the_commands_name_the_directory(host: CommandHost) -> None:
    ls, ping = host.run("ls"), host.run("ping", "orders")
    assert (ls.code, ping.code) == (0, 2)
    assert str(host.run_dir) in ls.err and str(host.run_dir) in ping.err
    doctor = host.run("doctor", free_name("orders"))
    assert f"no running node orders has an entry in {host.run_dir}" in doctor.out
