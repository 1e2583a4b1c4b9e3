"""Names that commands take for a node."""

from __future__ import annotations

import shlex

import pytest

from zmqcluster.errors import ConfigError, ConnectionFailed
from zmqcluster.monitoring.hidden_node import connect_to, full_name_of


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
