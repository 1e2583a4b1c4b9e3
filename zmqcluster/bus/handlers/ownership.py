"""Ends a server's registrations when that server exits. A *registration* is a running handler, service or consumer.

a decorated method of ``self``               ends at every exit, and keeps a durable worker awake
an undecorated method, registered in init    ends at a move, or when the next instance registers it
anything else that was registered in init    keeps running, with a warning after a crash or a move
the same, in a task that init has started    keeps running, with a warning once crashes have multiplied it

A crash alone does not end an undecorated method: released programs may register it only in their first ``init``.

A graceful shutdown drains the registration of a method of ``self`` later than the other registrations. A worker
whose registration from ``init`` has ended with a crash or a move is started again, because no call would come.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Hashable
from functools import partial
from typing import Any, Protocol, Self

from zmqcluster.bus.handlers.background_calls import BackgroundCalls
from zmqcluster.bus.portal import Portal
from zmqcluster.bus.subscriptions.open_subscriptions import start_on_node
from zmqcluster.core import at_end, current_scheduler
from zmqcluster.exits import Normal, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.server.handler_calls import OWNS_HANDLERS
from zmqcluster.otp.server.init_origin import InitOrigin
from zmqcluster.otp.server.message_crashes import LASTING_REGISTRATIONS, TASK_REGISTRATIONS
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.lifecycle.server_drains import server_drains
from zmqcluster.support.node_local import NodeKey

__all__ = [
    "DEPARTURES",
    "InitRegistration",
    "Registration",
    "drain_at_shutdown",
    "end_with_server",
    "restart_identity",
    "start_worker_again",
    "warn_once",
    "watch_registration_of_task",
]

log = logging.getLogger("zmqcluster.bus")

# With these reasons, a cluster supervisor or a shard stops a server that continues elsewhere.
MOVES = [
    Shutdown(each)
    for each in ("redistributed", "leaving", "duplicate", "replaced", "no quorum", "its shard has stopped")
]
# With these, no other instance is running yet.
DEPARTURES = [Shutdown(each) for each in ("redistributed", "leaving", "its shard has stopped")]
LEFT_BEHIND = (
    "%s has crashed or moved, but the handler %s, which its init has registered, keeps running beside that of the next "
    "instance. Register a @zc.call method of self, which ends with its server"
)
OUTLIVES_CRASH = (
    "%s has crashed, but its handler %s keeps running on the crashed instance, until the next instance on this node "
    "registers that method. Add @zc.call to the method, so that it ends with its server"
)
MULTIPLIED = (
    "A task that the init of %s starts has registered the handler %s again, and that of an earlier instance is still "
    "running. Register a @zc.call method of self, which ends with its server"
)


class Registration(Protocol):
    name: str

    def call_when_stopped(self, callback: Callable[[Self], object]) -> None: ...

    def stop_calling(self) -> None: ...

    def abandon(self) -> None: ...

    async def drain_for_server(self, limit_s: float) -> None: ...


Registrations = dict[Registration, Portal]

OWNED: NodeKey[dict[Pid, Registrations]] = NodeKey("bus.owned_registrations")
OF_STOPPED_SERVERS: NodeKey[dict[Hashable, Registrations]] = NodeKey("bus.registrations_of_stopped_servers")
LEFT_BY_TASKS: NodeKey[dict[Hashable, Registrations]] = NodeKey("bus.registrations_left_by_tasks")
WARNED: NodeKey[set[tuple[str, ...]]] = NodeKey("bus.handler_warnings")


def warn_once(text: str, *arguments: str) -> None:
    warned = current_scheduler().node_local.setdefault(WARNED, set())
    if (text, *arguments) not in warned:
        warned.add((text, *arguments))
        log.warning(text, *arguments)


def restart_identity(pid: Pid) -> Hashable:
    """Return a value that is the same for a server of this node, and for the instance that its restart creates."""
    scheduler = current_scheduler()
    described = scheduler.describe(pid) or {}
    parent = described.get("parent")
    supervisor = None if parent is None else scheduler.server_of(parent)
    id_of = getattr(supervisor, "child_id_of", None) or getattr(supervisor, "_id_of_supervised_child", None)
    child = None if id_of is None else (parent, id_of(pid))
    server_class: Any = type(scheduler.server_of(pid))
    return server_class, tuple(described.get("names", ())), child


def drain_at_shutdown(pid: Pid, registration: Registration, portal: Portal, stop_s: float) -> None:
    """On the node's loop: let a graceful shutdown drain the registration of a server's own method.

    A handler stops just before its server. A service turns its remote callers away before ``main`` ends, because they
    wait for the next instance, whereas this one may need what ``main`` is about to close.
    """
    draining: list[asyncio.Task[None]] = []

    async def finish(limit_s: float) -> None:
        if portal.error is not None:
            return
        portal.outbox.flush()  # what an earlier server has published to this one
        await registration.drain_for_server(min(limit_s, stop_s))

    def drain(limit_s: float) -> asyncio.Task[None]:
        if not draining:
            draining.append(start_on_node(finish(limit_s)))
            draining[0].add_done_callback(lambda _: remove())
        return draining[0]

    remove = server_drains().add(pid if isinstance(registration, BackgroundCalls) else None, drain)
    registration.call_when_stopped(lambda _: remove())


def start_worker_again(pid: Pid, process: asyncio.Task[Any], *, after_crash: bool) -> None:
    """On the node's loop: if the server is a worker, have it started again after a move, or also after a crash."""
    scheduler = current_scheduler()
    server: Any = scheduler.server_of(pid)
    if server is None or server._durable is None:
        return
    durable, key = server._durable, server._saved.store_key.name

    def on_exit(_: object) -> None:
        reason = process.result()
        if reason in MOVES:
            durable.start_again(key, has_moved=True)
        elif isinstance(reason, Normal | Shutdown):
            durable.leave_stopped(key)
        elif after_crash:
            durable.start_again(key, has_moved=False)

    process.add_done_callback(on_exit, context=scheduler.context)


def watch_registration_of_task(
    origin: InitOrigin, handler_name: str, registration: Registration, portal: Portal, subject: Hashable
) -> None:
    """On the node's loop: notice if restarts multiply a registration that is made by a task of a server's ``init``."""
    scheduler = current_scheduler()
    if origin.pid.node != scheduler.node:
        return
    left_behind = scheduler.node_local.setdefault(LEFT_BY_TASKS, {})
    of_servers = scheduler.node_local.setdefault(TASK_REGISTRATIONS, {})
    identity = (origin.identity, handler_name, subject, registration.name)

    def is_multiplied() -> bool:
        return identity in left_behind

    def on_exit(pid: Pid) -> None:
        _remove(of_servers, pid, registration)
        if is_multiplied() and not is_stopping():
            warn_once(MULTIPLIED, origin.server_name, handler_name)
        left_behind.setdefault(identity, {})[registration] = portal

    def on_stopped(_: object) -> None:
        at_end(origin.pid, registration, None)
        _remove(of_servers, origin.pid, registration)
        _remove(left_behind, identity, registration)

    of_servers.setdefault(origin.pid, {})[registration] = is_multiplied
    if not at_end(origin.pid, registration, on_exit):
        on_exit(origin.pid)
    registration.call_when_stopped(on_stopped)


def end_with_server(pid: Pid, registration: Registration, portal: Portal) -> None:
    """On the node's loop: end ``registration`` when the server exits, or now if the server has already exited."""
    owned = current_scheduler().node_local.setdefault(OWNED, {})

    def on_stopped(_: object) -> None:
        if _remove(owned, pid, registration):
            at_end(pid, OWNS_HANDLERS, None)

    owned.setdefault(pid, {})[registration] = portal
    registration.call_when_stopped(on_stopped)
    if not at_end(pid, OWNS_HANDLERS, partial(_end_all, owned)):
        _end_all(owned, pid)


def _end_all(table: dict[Any, Registrations], key: Hashable) -> None:
    for registration, portal in table.pop(key, {}).items():
        _end(registration, portal)


def _end(registration: Registration, portal: Portal) -> None:
    """The server may be exiting because its node has ended. Then no task may start any more."""

    def abandon() -> None:
        if portal.error is None:
            registration.abandon()

    if portal.error is None:
        if isinstance(registration, BackgroundCalls):
            registration.stop_with_server()
        else:
            registration.stop_calling()
        portal.call_soon(abandon)


def _remove(table: dict[Any, dict[Any, Any]], key: Hashable, registration: Registration) -> bool:
    """Return whether ``registration`` was the last one under ``key``."""
    if table.get(key, {}).pop(registration, None) is None or table[key]:
        return False
    del table[key]
    return True


class InitRegistration:
    """A registration that a server's ``init`` makes with anything but a decorated method of ``self``.

    Create it in ``init``. The Bus may use another node or thread than the server.
    """

    def __init__(self, pid: Pid, process: asyncio.Task[Any], handler_name: str, bound_to: object) -> None:
        scheduler = current_scheduler()
        server: Any = scheduler.server_of(pid)
        store_key = None if server._durable is None else server._saved.store_key
        names = tuple((scheduler.describe(pid) or {}).get("names", ()))
        self._identity: tuple[Any, ...] = (type(server), store_key, names, handler_name)  # the same after a restart
        self._server_name = type(server).__qualname__
        self._handler_name = handler_name
        self._is_own_method = bound_to is server
        self._running: tuple[Registration, Portal] | None = None
        self._process = process
        self._process.add_done_callback(self._on_process_done)
        if not self._is_own_method:
            registrants = scheduler.node_local.setdefault(LASTING_REGISTRATIONS, set())
            registrants.add(pid)
            self._process.add_done_callback(lambda _: registrants.discard(pid))

    def on_started(self, registration: Registration, portal: Portal, subject: Hashable) -> None:
        """On the loop of the Bus's node."""
        self._identity = (self._identity, subject, registration.name)
        self._of_stopped = current_scheduler().node_local.setdefault(OF_STOPPED_SERVERS, {})
        _end_all(self._of_stopped, self._identity)
        self._running = (registration, portal)
        registration.call_when_stopped(self._on_stopped)
        if self._process.done():
            self._on_server_exit()

    def _on_stopped(self, registration: Registration) -> None:
        self._running = None
        _remove(self._of_stopped, self._identity, registration)

    def _on_process_done(self, _: object) -> None:
        if (running := self._running) is not None:
            running[1].call_soon(self._on_server_exit)

    def _on_server_exit(self) -> None:
        if self._running is None or self._running[1].error is not None:
            return
        registration, portal = self._running
        reason = self._process.result()
        has_crashed_or_moved = not isinstance(reason, Normal | Shutdown) or reason in MOVES
        if self._is_own_method and reason in MOVES:
            _end(registration, portal)
            return
        if self._is_own_method:
            self._of_stopped.setdefault(self._identity, {})[registration] = portal
        if has_crashed_or_moved and not is_stopping():
            warn_once(OUTLIVES_CRASH if self._is_own_method else LEFT_BEHIND, self._server_name, self._handler_name)
