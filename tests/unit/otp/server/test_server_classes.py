"""Server classes by their wire name."""

import pytest

import zmqcluster as zc
from zmqcluster.native.wire_names import wire_name
from zmqcluster.otp.server.server_classes import resolve_server


class Worker(zc.GenServer):
    """A server without methods."""


def test_resolve_server_finds_a_class_by_its_wire_name() -> None:
    assert wire_name(Worker) == f"{__name__}:Worker"
    assert resolve_server(f"{__name__}:Worker") is Worker
    with pytest.raises(zc.ConfigError, match="import its module"):
        resolve_server("nowhere:Nothing")
