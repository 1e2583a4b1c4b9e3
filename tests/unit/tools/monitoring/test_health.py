"""The health endpoint answers the probes of a program that starts, runs, hangs and stops."""

import asyncio
import selectors
import socket
import struct
import time
from contextlib import ExitStack
from http.client import HTTPConnection
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.node_process import free_name, free_port
from zmqcluster.tools.monitoring.health import CONNECTIONS_MAX, _HealthServer, _Probe


class Probes:
    """Asks the endpoint at a port."""

    def __init__(self) -> None:
        self.port = free_port()

    def ask(self, path: str) -> tuple[int, str]:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=10)
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode().strip()
        finally:
            connection.close()

    async def statuses(self) -> dict[str, int]:
        return {path: (await asyncio.to_thread(self.ask, path))[0] for path in ("/startup", "/ready", "/live")}

    async def wait_for(self, path: str, status: int) -> None:
        while (await asyncio.to_thread(self.ask, path))[0] != status:
            await asyncio.sleep(0.01)


probes = Probes()
seen: list[Any] = []


class Slow(zc.GenServer):
    """Looks at the probes while it starts, and while it stops."""

    async def init(self) -> None:
        zc.trap_exits()
        seen.append(await probes.statuses())

    async def terminate(self, reason: Any) -> None:
        await probes.wait_for("/ready", 503)
        seen.append(await probes.statuses())


class Tree(zc.Supervisor):
    children = [Slow]


def test_tree_starts_runs_and_stops_then_the_probes_follow() -> None:
    async def main() -> None:
        async with zc.running(Tree, name=free_name("web"), health=f"127.0.0.1:{probes.port}"):
            await probes.wait_for("/ready", 200)
            seen.append(await probes.statuses())

    asyncio.run(main())
    assert seen == [
        {"/startup": 503, "/ready": 503, "/live": 200},
        {"/startup": 200, "/ready": 200, "/live": 200},
        {"/startup": 200, "/ready": 503, "/live": 200},
    ]


def test_loop_hangs_then_live_fails_only_after_hung_ms() -> None:
    endpoint = _HealthServer(f"127.0.0.1:{free_port()}")
    endpoint.start(hung_s=60.0)
    assert endpoint.answer("/live")[0] == 200
    endpoint.turned_s = time.monotonic() - 61
    assert endpoint.answer("/live") == (503, "the event loop has been blocked for 61 s")
    endpoint.stop()


def test_address_in_use_or_malformed_then_config_error() -> None:
    async def main() -> None:
        """Nothing to do."""

    endpoint = _HealthServer(f"127.0.0.1:{free_port()}")
    for address in (f"127.0.0.1:{endpoint.server_port}", "127.0.0.1", "a b:5"):
        with pytest.raises(zc.ConfigError):
            zc.run(main, name=free_name("web"), health=address)
    endpoint.server_close()
    with pytest.raises(zc.ConfigError, match="with a name"):
        zc.run(main, health="127.0.0.1:9180")


@pytest.mark.parametrize("has_ipv6", [True, False])
def test_any_ipv6_address_then_ipv4_is_answered_too(has_ipv6: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not has_ipv6:
        monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    elif not socket.has_dualstack_ipv6():
        pytest.skip("this host has no IPv6")
    monkeypatch.setattr(socket, "getfqdn", lambda _: pytest.fail("a lookup would delay the start"))
    client = Probes()
    endpoint = _HealthServer(f"[::]:{client.port}")
    endpoint.start(hung_s=60.0)
    try:
        assert endpoint.socket.family == (socket.AF_INET6 if has_ipv6 else socket.AF_INET)
        assert client.ask("/live")[0] == 200
    finally:
        endpoint.stop()


def test_stop_right_after_a_probe_then_it_does_not_hold_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """The thread is woken: with a selector that never times out, one that polls for the stop would never end."""
    select = selectors.PollSelector.select
    monkeypatch.setattr(selectors.PollSelector, "select", lambda selector, timeout=None: select(selector))
    client = Probes()
    endpoint = _HealthServer(f"127.0.0.1:{client.port}")
    endpoint.start(hung_s=60.0)
    assert client.ask("/live")[0] == 200
    endpoint.stop()
    assert not endpoint._thread.is_alive()


def test_client_leaves_before_its_answer_then_nothing_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    with _HealthServer(f"127.0.0.1:{free_port()}") as endpoint:
        with socket.create_connection(("127.0.0.1", endpoint.server_port)) as client:
            accepted = endpoint.get_request()
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # close with a reset
        endpoint.process_request_thread(*accepted)
    assert capsys.readouterr().err == ""


def test_idle_clients_are_bounded_and_do_not_keep_a_probe_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_Probe, "timeout", None)
    own = Probes()
    server = _HealthServer(f"127.0.0.1:{own.port}")
    server.start(60.0)
    with ExitStack() as stack:
        stack.callback(server.stop)
        address = ("127.0.0.1", own.port)
        idle = [stack.enter_context(socket.create_connection(address, 10)) for _ in range(CONNECTIONS_MAX)]
        assert own.ask("/live")[0] == 200
        assert idle[0].recv(1) == b""
