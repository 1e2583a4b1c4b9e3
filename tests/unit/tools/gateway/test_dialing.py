"""The addresses of ``connect:`` endpoints, and what is reported when they cannot be reached."""

import asyncio
import socket
from unittest import mock

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.tools.gateway import endpoints
from zmqcluster.tools.gateway.counts import Counts
from zmqcluster.tools.gateway.endpoints import Dialer
from zmqcluster.tools.gateway.relay import Relay


@pytest.mark.parametrize(
    ("endpoint", "error"),
    [
        ("connect:", "not an endpoint"),
        ("connect://127.0.0.1:5556", "not an endpoint"),
        ("connect:tcp://*:5556", "must name the peer's host and port"),
        ("connect:tcp://[::]:5556", "must name the peer's host and port"),
        ("connect:tcp://eth0;127.0.0.1:5556", "must name the peer's host and port"),
        ("connect:tcp://localhost:0", "must name the peer's host and port"),
        ("connect:tcp://localhost:65536", "above 65535"),
        ("connect:tcp://192.0.2.1:5556", "needs CURVE"),
        ("connect:tcp://weather.invalid:5556", "needs CURVE"),
        ("connect:ipc://*", "does not name a file"),
        ("connect:ipc:///" + "x" * 200, "too long"),
    ],
    ids=lambda text: text[:40],
)
def test_wrong_or_unsafe_endpoint_is_refused(endpoint: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        Dialer(endpoint, has_curve=False)


def test_host_is_resolved_for_each_attempt_and_an_outage_is_reported_once(monkeypatch: pytest.MonkeyPatch) -> None:
    unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    monkeypatch.setattr(endpoints, "look_up", mock.AsyncMock(side_effect=[unknown, unknown, ["127.0.0.1"]]))
    monkeypatch.setattr(endpoints, "RECONNECT_S", 0)
    relay = mock.AsyncMock(Relay, counts=Counts())
    relay.admit.side_effect = lambda outer, *_: outer.close()
    relay.wait_for_connections.side_effect = EOFError  # ends the test
    with socket.create_server(("127.0.0.1", 0)) as peer, pytest.raises(EOFError):
        dialer = Dialer(f"connect:tcp://weather.invalid:{peer.getsockname()[1]}", has_curve=True)
        asyncio.run(dialer.run(relay, asyncio.TaskGroup()))
    assert relay.counts.take_news() == [
        "unreachable (1 so far): The host name cannot be resolved: Name or service not known. The gateway keeps trying",
        "connected: the peer is reachable now",
    ]
