"""``node --processes``: a node per core under one parent, which starts them again and ends them."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.command_line.commands import READY_S_MAX, CommandHost, command_host
from tests.support.node_process import ROOT, free_port
from zmqcluster.errors import ConfigError
from zmqcluster.tools.commands.node import count_of, names_of

pytestmark = pytest.mark.cluster

LIVES = """
import os, pathlib, signal, sys
import zmqcluster as zc

async def leave():
    sys.exit(0)

async def main():
    with pathlib.Path(__file__).with_suffix(".count").open("a") as lives:
        number = lives.tell()
        lives.write("|")
    [lambda: signal.raise_signal(signal.SIGTERM), lambda: os._exit(0), lambda: zc.spawn(leave), sys.exit][number]()
    await zc.forever()
"""


@pytest.fixture
def host(tmp_path: Path) -> Iterator[CommandHost]:
    with command_host(tmp_path) as host:
        yield host


def pids_of(host: CommandHost) -> dict[str, int]:
    """Return the OS processes of the living nodes, by name."""
    rows = [line.split() for line in host.run("ls").lines[1:]]
    return {row[0]: int(row[1]) for row in rows if row[2] == "up"}


def test_killed_child_then_started_again_and_the_others_see_it(host: CommandHost) -> None:
    first = f"shop@127.0.0.1:{free_port()}"
    names = names_of(first, 2)
    parent = host.node(first, "--processes", "2", "--timing", "local")
    assert sorted(line.split()[0] for line in (parent.line(), parent.line())) == names
    parent.await_log(f"{names[0]}: {names[1]} is up")
    before = pids_of(host)
    os.kill(before[names[1]], signal.SIGKILL)
    assert parent.line().startswith(f"{names[1]} listens at")
    parent.await_log(f"{names[1]} was killed by signal 9; restarting in 0.2 s")
    after = pids_of(host)
    assert after[names[0]] == before[names[0]] and after[names[1]] != before[names[1]]
    assert parent.stop() == 0 and pids_of(host) == {}


def test_unasked_ends_are_restarted_until_main_finishes(host: CommandHost, tmp_path: Path) -> None:
    (tmp_path / "lives.py").write_text(LIVES, encoding="utf-8")
    name, path = f"shop@127.0.0.1:{free_port()}", f"{ROOT}{os.pathsep}{tmp_path}"
    parent = host.node(name, "--processes", "1", "--app", "lives:main", PYTHONPATH=path)
    assert parent.process.wait(READY_S_MAX) == 0
    assert parent.log.read_text().count(f"{name} exited with code 0; restarting") == 3


def test_main_that_returns_is_not_restarted(host: CommandHost) -> None:
    parent = host.node(f"shop@127.0.0.1:{free_port()}", "--processes", "2", "--app", "os:getpid")
    assert parent.process.wait(READY_S_MAX) == 0
    assert "restarting" not in parent.log.read_text()


def test_killed_parent_then_its_nodes_stop_gracefully(host: CommandHost) -> None:
    first = f"shop@127.0.0.1:{free_port()}"
    parent = host.node(first, "--processes", "2", "--timing", "local")
    parent.line(), parent.line()
    os.kill(parent.process.pid, signal.SIGKILL)
    for name in names_of(first, 2):
        parent.await_log(f"{name}: the parent process is gone")
    assert parent.line() == "end of output"  # when the last child has closed it


def test_typo_under_reload_waits_for_the_next_change(host: CommandHost, tmp_path: Path) -> None:
    (tmp_path / "typo.py").write_text("def (", encoding="utf-8")
    name, path = f"shop@127.0.0.1:{free_port()}", f"{ROOT}{os.pathsep}{tmp_path}"
    parent = host.node(name, "--processes", "2", "--reload", "--app", "typo:main", PYTHONPATH=path)
    for each in names_of(name, 2):
        parent.await_log(f"{each} exited with code 1; it restarts when a file changes")
    assert parent.stop() == 0 and "restarting in" not in parent.log.read_text()


def test_mistake_in_the_settings_under_reload_waits_for_the_next_change(host: CommandHost, tmp_path: Path) -> None:
    def save(text: str) -> None:
        (tmp_path / "new").write_text(text, encoding="utf-8")
        (tmp_path / "new").replace(tmp_path / "settings.toml")

    save("shutdown_s = = 5")
    parent = host.node(f"shop@127.0.0.1:{free_port()}", "--reload", ZMQCLUSTER_CONFIG=str(tmp_path / "settings.toml"))
    parent.await_log("waiting for a file to change")
    save("shutdown_s = 5")
    assert "listens at" in parent.line()
    save("shutdown = 5")
    parent.await_log("exited with code 2; it restarts when a file changes")
    save("shutdown_s = 6")
    assert "listens at" in parent.line()
    assert parent.stop() == 0


def test_wrong_setting_then_exit_code_2_and_no_new_start(host: CommandHost) -> None:
    parent = host.node(f"shop@127.0.0.1:{free_port()}", "--processes", "2", "--app", "json:nothing")
    assert parent.line() == "end of output" and parent.process.wait(30) == 2


@pytest.mark.parametrize(
    ("first", "names"),
    [
        ("shop@10.0.0.5:7100", ["shop@10.0.0.5:7100", "shop@10.0.0.5:7101", "shop@10.0.0.5:7102"]),
        ("shop@[fd00::5]:7100", ["shop@[fd00::5]:7100", "shop@[fd00::5]:7101", "shop@[fd00::5]:7102"]),
        ("shop@10.0.0.5", ["shop@10.0.0.5", "shop@10.0.0.5:7101", "shop@10.0.0.5:7102"]),
    ],
)
def test_names_follow_from_the_first(first: str, names: list[str]) -> None:
    assert names_of(first, 3) == names


def test_topology_finds_nodes_at_any_port_then_their_names_have_numbers() -> None:
    names = ["shop@127.0.0.1", "shop-2@127.0.0.1", "shop-3@127.0.0.1"]
    assert names_of("shop@127.0.0.1", 3, any_port=True) == names


def test_number_of_processes() -> None:
    assert count_of("auto") >= 1 and count_of("8") == 8
    for wrong in ("0", "-1", "many"):
        with pytest.raises(ConfigError, match="--processes"):
            count_of(wrong)
