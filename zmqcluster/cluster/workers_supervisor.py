"""Supervisor of the parts of one ``Workers`` on one node, and their graceful shutdown.

1. The casts that wait are sent. A node that no other can relieve waits until all its workers are idle.
2. The workers drain their mailboxes and move to other nodes. This node can still call and start workers elsewhere.
3. New casts are refused, and the others are confirmed.
4. The parts stop. When each peer has answered once more, nothing of theirs is on the way to a worker here.

If the node stops, the first of these supervisors takes the first two steps for all kinds: handlers of one kind call
workers of another. Each step has the shutdown time of a worker.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from zmqcluster import _core
from zmqcluster._core import KEEPER
from zmqcluster.cluster import registry_server, supervisor_server
from zmqcluster.cluster.replica import running_replica
from zmqcluster.cluster.supervisor_server import Leave, SupervisorServer
from zmqcluster.cluster.worker_outbox import current_outbox
from zmqcluster.core import Stop
from zmqcluster.errors import ClusterError
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import send

__all__ = ["WorkersSupervisor"]

SERVING = "workers.serving"  # key in ``node_local``: the kinds that have not taken the first two steps, as a dict
START_SHARE = 0.2  # of the shutdown time, for the first step if there are other nodes: they may be stopping too


class WorkersSupervisor(Supervisor):
    """Its children are the registry, the cluster supervisor and the alarm clock."""

    async def init(  # type: ignore[override]
        self, children: list[Any], kind: str, scope: str, shutdown_s: float
    ) -> Stop | None:
        """``scope`` is that of the cluster supervisor, ``shutdown_s`` the time that a worker has to end."""
        self._kind, self._scope, self._limit_s = kind, scope, shutdown_s
        stop = await super().init(children)
        if stop is None:
            current_outbox().closed.discard(self._kind)
            _serving()[self._kind] = self._scope
        return stop

    async def terminate(self, reason: Any) -> None:
        outbox, serving = current_outbox(), _serving()
        if self._kind in serving:
            kinds = list(serving) if is_stopping() else [self._kind]
            await self._hand_over({kind: serving.pop(kind) for kind in kinds})
        outbox.closed.add(self._kind)
        await wait_until(lambda: not outbox.casts_counts[self._kind], self._limit_s)
        peers = () if (replica := _replica(self._scope)) is None else replica.peers
        await super().terminate(reason)
        outbox.abandon(self._kind)
        await self._wait_for_peers(peers)

    async def _hand_over(self, scopes: dict[str, str]) -> None:
        """Take the first two steps. ``scopes`` are those of the cluster supervisors, by kind."""
        outbox, keeper = current_outbox(), _core.current_scheduler().node_local.get(KEEPER)

        def is_quiet() -> bool:
            return not any(outbox.casts_counts[kind] for kind in scopes) and (keeper is None or keeper.is_idle(scopes))

        def is_sent() -> bool:
            return not any(route.is_blocked for route in routes)

        routes = [route for via, route in outbox.routes.items() if via.scope in scopes]
        if all(map(_has_successor, scopes.values())):
            await wait_until(is_sent, START_SHARE * self._limit_s)
        else:
            await wait_until(is_quiet, self._limit_s)
        leaving = [scope for scope in scopes.values() if _has_successor(scope)]
        for scope in leaving:
            send(supervisor_server.PREFIX + scope, Leave())
        await wait_until(lambda: all(map(_has_left, leaving)), None)  # each supervisor kills what takes too long

    async def _wait_for_peers(self, peers: tuple[str, ...]) -> None:
        """A registry that answers has dropped the names of this node, and what was sent to them has been refused.

        Else such a message would fail with NoConnectionError, and its sender could not know that it did not run.
        """
        scheduler, calls = _core.current_scheduler(), []
        for peer in peers:
            if scheduler.connection_to(peer) is not None:
                with suppress(ClusterError):
                    registry = (registry_server.PREFIX + self._kind, peer)
                    calls.append(scheduler.call(registry, (), self._limit_s, "$get_statistics"))
        for call in calls:
            with suppress(ClusterError):  # that node stops too, or is lost
                await call


def _serving() -> dict[str, str]:
    serving: dict[str, str] = _core.current_scheduler().node_local.setdefault(SERVING, {})
    return serving


def _replica(scope: str) -> SupervisorServer | None:
    replica = running_replica(_core.current_scheduler(), supervisor_server.PREFIX + scope)
    return replica if isinstance(replica, SupervisorServer) else None


def _has_successor(scope: str) -> bool:
    return (replica := _replica(scope)) is not None and replica.has_successor


def _has_left(scope: str) -> bool:
    return (replica := _replica(scope)) is None or replica.has_left
