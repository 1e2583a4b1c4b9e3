"""Client managers for python-socketio, which connect its servers through a Bus in place of Redis.

Each server keeps the rooms of its own clients, and gets all messages through one subscription. The *listener* is the
thread or task in which python-socketio reads them. ``_publish`` and ``_listen`` are its hooks for a backend.

Invariant: a server has subscribed before it accepts a client or asks for a callback, so neither misses a message.
"""

import asyncio
import logging
import os
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from typing import Any

from socketio import PubSubManager  # type: ignore[import-untyped]
from socketio.async_pubsub_manager import AsyncPubSubManager  # type: ignore[import-untyped]
from socketio.packet import Packet  # type: ignore[import-untyped]

from zmqcluster.bus.asynchronous import AsyncBus, use_from_threads
from zmqcluster.bus.blocking import Bus
from zmqcluster.bus.subscriptions.backlog import BACKLOG_MAX
from zmqcluster.errors import ConfigError

log = logging.getLogger("zmqcluster.bus")

TOPIC = "socketio"
GREENLETS = (
    "this Socket.IO server runs on {0}, where a wait for the Bus would stop all greenlets: "
    "write async_mode='threading', and run gunicorn with --threads"
)
NO_SCOPE = "{0} needs a scope, which keeps your applications from sharing their rooms: write {0}('myapp')"
NOT_LISTENING = "this Socket.IO server gets no messages from %r. It tries again when the next client connects"


class BusBackend:
    """What both managers have in common."""

    name = "zmqcluster"
    json: Any

    @property
    def host_id(self) -> str:
        """A server ignores messages with its own id, so the workers that were forked from one must each have theirs."""
        return f"{self._inherited_id}-{os.getpid()}"

    @host_id.setter
    def host_id(self, value: str) -> None:
        self._inherited_id = value

    def _encode(self, message: dict[str, Any]) -> object:
        """Return JSON, so that values arrive as they do through Redis."""
        if message["method"] == "callback" and Packet.data_is_binary(list(message["args"])):
            return message  # python-socketio converts the bytes of an event to text, but not those of a reply
        return self.json.dumps(message)


class Manager(BusBackend, PubSubManager):  # type: ignore[misc]
    """A client manager for python-socketio that uses a Bus instead of Redis. It replaces ``socketio.RedisManager``, and
    requires the extra ``zmqcluster[socketio]``.

    Example::

        server = socketio.Server(client_manager=Manager("chat"), async_mode="threading")

    Args:
        scope: Required. The name of your application. Servers with the same scope share their clients and rooms.
        write_only: If True, the manager only emits events, and needs no server. Defaults to False.
        logger: A custom logger. Defaults to the server's logger.
        json: An alternative JSON module, as for python-socketio's own managers.
        **settings: Further arguments of ``zc.Bus``, such as ``name`` and ``topologies``.
    Attributes:
        bus: The ``Bus`` that the manager uses. It starts with the first client or the first emit.
    Raises:
        ConfigError: The scope is missing, a setting is invalid, or the server does not run on threads.
    """

    def __init__(
        self,
        scope: str | None = None,
        *,
        write_only: bool = False,
        logger: logging.Logger | None = None,
        json: Any = None,
        **settings: Any,
    ) -> None:
        if scope is None:
            raise ConfigError(NO_SCOPE.format(type(self).__name__))
        super().__init__(channel=scope, write_only=write_only, logger=logger, json=json)
        self.bus = Bus(scope, **settings)
        self.thread: threading.Thread | None = None  # the listener, which the base class assigns
        self._start_lock = threading.Lock()

    def set_server(self, server: Any) -> None:
        if server.is_asyncio_based():
            raise ConfigError("socketio.AsyncServer needs AsyncManager, not Manager")
        if server.eio.async_mode != "threading":
            raise ConfigError(GREENLETS.format(server.eio.async_mode))
        super().set_server(server)

    def initialize(self) -> None:
        """Start the listener, unless it runs."""
        with self._start_lock:
            if self.thread is None or not self.thread.is_alive():
                self._subscribed: Future[bool] = Future()
                super().initialize()

    def pre_connect(self, eio_sid: str, namespace: str) -> str | None:
        """Return the id of a new client, or None to refuse it."""
        return super().pre_connect(eio_sid, namespace) if self._wait_until_ready() else None

    def _wait_until_ready(self) -> bool:
        self.initialize()
        return self.write_only or self._subscribed.result()

    def _publish(self, data: dict[str, Any]) -> None:
        if data.get("callback"):
            self._wait_until_ready()
        self.bus.publish(TOPIC, self._encode(data))

    def _listen(self) -> Iterator[object]:
        subscribed = self._subscribed
        try:
            with self.bus.subscribe(TOPIC, backlog_max=BACKLOG_MAX) as messages:
                subscribed.set_result(True)
                for message in messages:
                    yield message.value
        except Exception:  # the listener would call this again without a pause
            log.exception(NOT_LISTENING, self.bus)
        finally:
            if not subscribed.done():
                subscribed.set_result(False)
        raise SystemExit  # ends only the listener, which would log a return as an error


class AsyncManager(BusBackend, AsyncPubSubManager):  # type: ignore[misc]
    """An async client manager for python-socketio that uses a Bus instead of Redis. It replaces
    ``socketio.AsyncRedisManager``, and requires the extra ``zmqcluster[socketio]``.

    Example::

        server = socketio.AsyncServer(client_manager=AsyncManager("chat"), async_mode="asgi")

    Args:
        scope: Required. The name of your application. Servers with the same scope share their clients and rooms.
        write_only: If True, the manager only emits events, and needs no server. Defaults to False.
        logger: A custom logger. Defaults to the server's logger.
        json: An alternative JSON module, as for python-socketio's own managers.
        **settings: Further arguments of ``zc.Bus``, such as ``name`` and ``topologies``.
    Attributes:
        bus: The ``AsyncBus`` that the manager uses.
    Raises:
        ConfigError: The scope is missing, a setting is invalid, or the server is not an ``AsyncServer``.
    """

    def __init__(
        self,
        scope: str | None = None,
        *,
        write_only: bool = False,
        logger: logging.Logger | None = None,
        json: Any = None,
        **settings: Any,
    ) -> None:
        if scope is None:
            raise ConfigError(NO_SCOPE.format(type(self).__name__))
        super().__init__(channel=scope, write_only=write_only, logger=logger, json=json)
        self.bus = AsyncBus(scope, **settings)
        use_from_threads(self.bus)  # synchronous routes and tasks emit with ``asyncio.run``
        self.thread: asyncio.Task[None] | None = None  # the listener, which the base class assigns

    def set_server(self, server: Any) -> None:
        if not server.is_asyncio_based():
            raise ConfigError("socketio.Server needs Manager, not AsyncManager")
        super().set_server(server)

    def initialize(self) -> None:
        """Start the listener, unless it runs."""
        if self.thread is None or self.thread.done():
            self._subscribed: asyncio.Future[bool] = asyncio.Future()
            super().initialize()

    async def pre_connect(self, eio_sid: str, namespace: str) -> str | None:
        """Return the id of a new client, or None to refuse it."""
        return await super().pre_connect(eio_sid, namespace) if await self._wait_until_ready() else None

    async def _wait_until_ready(self) -> bool:
        self.initialize()
        return self.write_only or await asyncio.shield(self._subscribed)

    async def _publish(self, data: dict[str, Any]) -> None:
        if data.get("callback"):
            await self._wait_until_ready()
        await self.bus.publish(TOPIC, self._encode(data))

    async def _listen(self) -> AsyncIterator[object]:  # pyright: ignore[reportIncompatibleMethodOverride]
        subscribed = self._subscribed
        try:
            async with self.bus.subscribe(TOPIC, backlog_max=BACKLOG_MAX) as messages:
                subscribed.set_result(True)
                async for message in messages:
                    yield message.value
        except Exception:  # the listener would call this again without a pause
            log.exception(NOT_LISTENING, self.bus)
        finally:
            if not subscribed.done():
                subscribed.set_result(False)
        raise asyncio.CancelledError  # ends the listener, which would log a return as an error
