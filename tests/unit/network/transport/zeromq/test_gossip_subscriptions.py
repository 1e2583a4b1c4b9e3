"""Gossip subscriptions: a broken connection is made again with the next credentials, until it is unsubscribed."""

import asyncio
import functools
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.support.transport.fake_sockets import ReadableFd
from zmqcluster.network.transport.security.auth_mechanisms import Credentials, Mechanism
from zmqcluster.network.transport.security.keyring import derive_key
from zmqcluster.network.transport.zeromq import gossip_sockets
from zmqcluster.network.transport.zeromq.gossip_sockets import GossipSubscriptions
from zmqcluster.network.transport.zeromq.socket_protocols import MonitorEvent

OLD, NEW = (Credentials(Mechanism.CURVE, derive_key(cookie)) for cookie in ("old", "new"))
B, C = "tcp://10.0.0.6:20001", "tcp://10.0.0.7:20001"


class BrokenConnections(ReadableFd):
    """A ``SocketMonitor`` that reports the end of the connections to ``endpoints``."""

    endpoint = ""

    def __init__(self) -> None:
        super().__init__()
        self.endpoints: deque[str] = deque()

    def next(self) -> tuple[MonitorEvent, int] | None:
        if not self.endpoints:
            return None
        self.endpoint = self.endpoints.popleft()
        return MonitorEvent.DISCONNECTED, 9


class FakeSubscriber:
    """A SUB; ``calls`` has the cookie and the endpoint of each connect, and "disconnect" for the others."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, str]] = []
        self.cookie = ""
        self.monitor = BrokenConnections()
        self.credentials = {"b": (NEW, OLD), "c": (OLD,)}
        socket: Any = self
        self.subscriptions = GossipSubscriptions(
            asyncio.get_running_loop(), socket, self.monitor, self._authenticate, lambda node, _: self.credentials[node]
        )

    def _authenticate(self, credentials: Credentials) -> None:
        self.cookie = "new" if credentials == NEW else "old"

    def connect(self, endpoint: str) -> None:
        self.calls.append((self.cookie, endpoint))

    def disconnect(self, endpoint: str) -> None:
        self.calls.append(("disconnect", endpoint))

    async def break_connections(self, *endpoints: str) -> None:
        self.monitor.endpoints.extend(endpoints)
        count = len(self.calls)
        async with asyncio.timeout(5):
            while len(self.calls) < count + len(set(endpoints)) or self.monitor.endpoints:
                await asyncio.sleep(0)

    async def retry(self) -> None:
        for _ in range(4):
            await asyncio.sleep(0)


def on_loop(test: Callable[[FakeSubscriber], Awaitable[None]]) -> Callable[[pytest.MonkeyPatch], None]:
    @functools.wraps(test)
    def run(monkeypatch: pytest.MonkeyPatch) -> None:
        async def with_subscriber() -> None:
            subscriber = FakeSubscriber()
            try:
                await test(subscriber)
            finally:
                subscriber.subscriptions.close()
                subscriber.monitor.close()

        monkeypatch.setattr(gossip_sockets, "RETRY_S", 0)
        asyncio.run(with_subscriber())

    del run.__wrapped__  # type: ignore[attr-defined]  # pytest would look for a fixture "subscriber"
    return run


@on_loop
async def test_each_failure_is_followed_by_the_next_credentials_in_turn(subscriber: FakeSubscriber) -> None:
    subscriber.subscriptions.connect(B, "b")
    for _ in range(3):
        await subscriber.break_connections(B)
        await subscriber.retry()
    assert [cookie for cookie, _ in subscriber.calls if cookie != "disconnect"] == ["new", "old", "new", "old"]


@on_loop
async def test_two_failures_of_one_connection_cause_one_retry(subscriber: FakeSubscriber) -> None:
    subscriber.subscriptions.connect(B, "b")
    await subscriber.break_connections(B, B)
    await subscriber.retry()
    assert subscriber.calls == [("new", B), ("disconnect", B), ("old", B)]


@on_loop
async def test_connections_to_other_publishers_are_not_affected(subscriber: FakeSubscriber) -> None:
    subscriber.subscriptions.connect(B, "b")
    subscriber.subscriptions.connect(C, "c")
    subscriber.subscriptions.connect(C, "c")
    await subscriber.break_connections(C)
    await subscriber.retry()
    assert subscriber.calls == [("new", B), ("old", C), ("disconnect", C), ("old", C)]


@on_loop
async def test_unsubscribed_endpoint_is_not_retried(subscriber: FakeSubscriber) -> None:
    subscriber.subscriptions.connect(B, "b")
    await subscriber.break_connections(B)
    subscriber.subscriptions.disconnect(B)
    subscriber.subscriptions.disconnect(B)
    await subscriber.retry()
    subscriber.monitor.endpoints.append(B)
    await subscriber.retry()
    assert subscriber.calls == [("new", B), ("disconnect", B)]


@on_loop
async def test_changed_credentials_are_used_after_the_old_ones_have_failed(subscriber: FakeSubscriber) -> None:
    subscriber.subscriptions.connect(B, "c")
    subscriber.credentials["c"] = (NEW,)
    await subscriber.break_connections(B)
    await subscriber.retry()
    assert subscriber.calls[-1] == ("new", B)
