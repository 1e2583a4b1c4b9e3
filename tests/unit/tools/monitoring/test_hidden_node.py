"""The node of a command, and the names that commands take for other nodes."""

import shlex
import time

import pytest

from tests.support.cookie import COOKIE
from zmqcluster.__main__ import main
from zmqcluster.errors import ConfigError, ConnectionFailed
from zmqcluster.network.protocol.session.handshake import DIALS, HIDDEN
from zmqcluster.runtime import current_node
from zmqcluster.runtime.node import Node
from zmqcluster.tools.monitoring.hidden_node import PATIENT_TIMING, connect_to, full_name_of, run_hidden_node


def test_commands_only_dial_and_differ_in_name_with_one_pid_and_address() -> None:
    async def own() -> Node:
        return current_node.node()

    first, second = (run_hidden_node(own, purpose="ls", cookie=COOKIE, freeze=False) for _ in range(2))
    assert first.name != second.name and {DIALS, HIDDEN} <= set(first.capabilities)


def test_a_command_that_is_held_up_logs_no_stack(caplog, monkeypatch) -> None:
    async def block(*_: object) -> None:
        time.sleep(4 * PATIENT_TIMING.stalled_ms / 1000)

    monkeypatch.setattr("zmqcluster.tools.commands.ping._ping", block)
    assert main(["ping", "a@127.0.0.1", "--cookie", COOKIE]) == 0
    assert "event loop" not in caplog.text


def test_a_hidden_node_of_the_user_is_dialled_back() -> None:
    assert DIALS not in Node("own@127.0.0.1", cookie=COOKIE, hidden=True).capabilities


def test_full_name_of_a_full_name_then_it_is_returned_unchanged() -> None:
    assert full_name_of("a@10.0.0.7:7101") == "a@10.0.0.7:7101"


def test_full_name_of_a_malformed_name_then_config_error() -> None:
    with pytest.raises(ConfigError):
        full_name_of("a@:x")


@pytest.mark.parametrize(
    ("name", "arguments"), [("a@h:1", "a@h:1"), ("a@[::1]:1", "'a@[::1]:1'"), ("-a@h:1", "-- -a@h:1")]
)
async def test_suggested_command_can_be_pasted_into_a_shell(node, monkeypatch, name, arguments) -> None:
    async def fail(*_, **__):
        return False

    monkeypatch.setattr(type(node), "connect", fail)
    monkeypatch.setattr(type(node), "last_problem", lambda *_: "refused")
    with pytest.raises(ConnectionFailed) as failure:
        await connect_to(name)
    assert f"doctor {arguments})" in str(failure.value) and shlex.split(arguments)[-1] == name
