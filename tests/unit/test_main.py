"""Options of the command line that need no command."""

import argparse
import os
import pkgutil
import tomllib
from pathlib import Path

import pytest

import zmqcluster
from zmqcluster.__main__ import main, run_dir_of
from zmqcluster.network.transport import addresses

PROJECT = Path(__file__).parents[2] / "pyproject.toml"


def test_version_is_that_of_the_project_and_exits_0(capsys: pytest.CaptureFixture[str]) -> None:
    source = tomllib.loads(PROJECT.read_text("utf-8"))["tool"]["setuptools"]["dynamic"]["version"]["attr"]
    version = pkgutil.resolve_name(source)
    with pytest.raises(SystemExit) as exited:
        main(["--version"])
    assert exited.value.code == 0
    assert capsys.readouterr().out == f"zmqcluster {version}\n"
    assert zmqcluster.__version__ == version


def test_no_arguments_then_the_commands_are_listed_and_exit_code_2(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exited:
        main([])
    assert exited.value.code == 2
    assert "doctor" in capsys.readouterr().err


@pytest.mark.parametrize(
    "arguments",
    [
        ("ping", "a", "--count=-1"),
        ("ping", "a", "--every=nan"),
        ("ls", "--watch=-1"),
        ("chaos", "--minutes=inf"),
        ("chaos", "--minutes=soon"),
    ],
)
def test_option_is_no_number_of_at_least_0_then_exit_code_2(
    arguments: tuple[str, str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as exited:
        main(arguments)
    assert exited.value.code == 2
    assert "number of at least 0, not" in capsys.readouterr().err


def test_arguments_for_no_application_then_exit_code_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["node", "a@127.0.0.1", "--arg", "5"]) == 2
    assert "--app, which is missing" in capsys.readouterr().err


def test_host_of_listen_is_unknown_then_the_error_names_the_option(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def look_up(_: str) -> list[str]:
        raise OSError("unknown")

    monkeypatch.setattr(addresses, "look_up", look_up)
    assert main(["node", "a@127.0.0.1", "--listen", "shop"]) == 2
    assert "listen='shop': its name cannot be resolved" in capsys.readouterr().err


@pytest.mark.parametrize("option", ["--app", "--load"])
def test_chaos_without_the_module_then_exit_code_2_before_a_node_starts(
    option: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["chaos", option, "no_such_module:main"]) == 2
    assert "there is no module 'no_such_module'" in capsys.readouterr().err


def test_node_with_two_apps_then_a_warning_that_the_first_is_not_run(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["node", "a@127.0.0.1", "--app", "shop:orders", "--app", "no_such_module:main"]) == 2
    printed = capsys.readouterr().err
    assert "shop:orders is not run" in printed and "cannot import no_such_module" in printed


def test_doctor_of_a_node_with_itself_then_exit_code_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["doctor", "a@127.0.0.1", "a@127.0.0.1"]) == 2
    assert "both nodes are a@127.0.0.1" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["chaos", "demo"])
def test_command_with_nodes_of_its_own_gets_a_new_run_directory_unless_one_is_named(
    command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = argparse.Namespace(command=command, run_dir=None)
    monkeypatch.delenv("ZMQCLUSTER_RUN_DIR", raising=False)
    with run_dir_of(options):
        new = Path(os.environ["ZMQCLUSTER_RUN_DIR"])
        assert list(new.iterdir()) == []
    assert not new.exists() and "ZMQCLUSTER_RUN_DIR" not in os.environ

    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", "/of/the/user")
    with run_dir_of(options):
        assert os.environ["ZMQCLUSTER_RUN_DIR"] == "/of/the/user"
