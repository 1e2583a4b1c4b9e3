"""Ends a server's registrations when that server exits. A *registration* is a running handler, service or consumer.

A server owns whatever its ``init`` registers, also in a task, and each registration of a decorated method of ``self``.
These keep a durable worker awake, and a graceful shutdown drains them later than the other registrations. A worker
whose registration from ``init`` has ended with a crash or a move is started again, because no call would come.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, Self

from zmqcluster.bus.handlers.background_calls import BackgroundCalls
from zmqcluster.bus.portal import Portal
from zmqcluster.bus.subscriptions.open_subscriptions import start_on_node
from zmqcluster.core import at_end, current_scheduler
from zmqcluster.exits import Normal, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.server.handler_calls import OWNS_HANDLERS
from zmqcluster.runtime.lifecycle.shutdown import server_drains
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.bus")

# With these reasons, a cluster supervisor or a shard stops a server that continues elsewhere.
MOVES = [
    Shutdown(each)
    for each in ("redistributed", "leaving", "duplicate", "replaced", "no quorum", "its shard has stopped")
]


class Registration(Protocol):
    name: str

    def call_when_stopped(self, callback: Callable[[Self], object]) -> None: ...

    def stop_calling(self) -> None: ...

    def abandon(self) -> None: ...

    async def drain_for_server(self, limit_s: float) -> None: ...


Registrations = dict[Registration, Portal]

OWNED: NodeKey[dict[Pid, Registrations]] = NodeKey("bus.owned_registrations")
WARNED: NodeKey[set[tuple[str, ...]]] = NodeKey("bus.handler_warnings")


def warn_once(text: str, *arguments: str) -> None:
    warned = current_scheduler().node_local.setdefault(WARNED, set())
    if (text, *arguments) not in warned:
        warned.add((text, *arguments))
        log.warning(text, *arguments)


def drain_at_shutdown(pid: Pid, registration: Registration, portal: Portal, stop_s: float) -> None:
    """On the node's loop: let a graceful shutdown drain a server's registration.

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


def start_worker_again(pid: Pid, process: asyncio.Task[Any]) -> None:
    """On the node's loop: if the server is a worker, have it started again after a move or a crash."""
    scheduler = current_scheduler()
    server: Any = scheduler.server_of(pid)
    if server is None or server._durable is None:
        return
    durable, key = server._durable, server._saved.store_key.name

    def on_exit(_: object) -> None:
        reason = process.result()
        if reason in MOVES or not isinstance(reason, Normal | Shutdown):
            durable.start_again(key, has_moved=reason in MOVES)
        else:
            durable.leave_stopped(key)

    process.add_done_callback(on_exit, context=scheduler.context)


def registrations_of(pid: Pid) -> list[Registration]:
    return list(current_scheduler().node_local.get(OWNED, {}).get(pid, ()))


def end_with_server(pid: Pid, registration: Registration, portal: Portal) -> None:
    """On the node's loop: end ``registration`` when the server exits, or now if the server has already exited."""
    owned = current_scheduler().node_local.setdefault(OWNED, {})

    def on_stopped(_: object) -> None:
        if owned.get(pid, {}).pop(registration, None) is not None and not owned[pid]:
            del owned[pid]
            at_end(pid, OWNS_HANDLERS, None)

    owned.setdefault(pid, {})[registration] = portal
    registration.call_when_stopped(on_stopped)
    if not at_end(pid, OWNS_HANDLERS, partial(_end_all, owned)):
        _end_all(owned, pid)


def end_with_process(process: asyncio.Task[Any], registration: Registration, portal: Portal) -> None:
    """``end_with_server`` for a server that does not run on the node of the Bus."""

    def on_exit(_: object) -> None:
        if portal.error is None:
            portal.call_soon(_end, registration, portal)

    process.get_loop().call_soon_threadsafe(process.add_done_callback, on_exit)


def _end_all(owned: dict[Pid, Registrations], pid: Pid) -> None:
    for registration, portal in owned.pop(pid, {}).items():
        _end(registration, portal)


def _end(registration: Registration, portal: Portal) -> None:
    """The server may be exiting because its node has ended. Then no task may start any more."""

    def abandon() -> None:
        if portal.error is None:
            registration.abandon()

    if portal.error is not None or (isinstance(registration, BackgroundCalls) and registration.pause()):
        return
    registration.stop_calling()
    portal.call_soon(abandon)
