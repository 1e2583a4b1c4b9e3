"""Tells the readers of a Log that no node of its workers declares, as after a rename: it would never get an item.

A rolling deploy may update a reader first, so it gets a warning first, and an error only after ``UNDECLARED_S_MAX``.
Nobody is told while no node runs the workers, or while a node does not answer.
"""

from __future__ import annotations

import asyncio
import logging

from zmqcluster.cluster.workers.follow.feed import Feed
from zmqcluster.cluster.workers.follow.log_pages import REFUSED, Address
from zmqcluster.cluster.workers.follow.publisher import READ_S_MAX, names_of_logs
from zmqcluster.cluster.workers.waker import WAKERS
from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.otp.durable.peer_requests import answers_of_all
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.remote.exported_functions import remote

__all__ = ["UNDECLARED_S_MAX", "DeclaredLogs"]

log = logging.getLogger("zmqcluster.cluster")

UNDECLARED_S_MAX = 60.0
UNDECLARED = (
    "no node of these workers declares the Log {!r}. {} runs other code than this process, with the Logs {}: "
    "deploy the nodes first, or follow one of these"
)


@remote(name="zmqcluster.workers:logs_of")
def logs_of(kind: str) -> list[str] | None:
    """Return the names of the Logs of a kind; None if this node does not run its workers."""
    waker = current_scheduler().node_local.get(WAKERS, {}).get(kind)
    return None if waker is None or waker.starter is None else names_of_logs(waker.starter.server)


class DeclaredLogs:
    """``run`` is its process. ``feeds`` are those of its follower."""

    def __init__(self, kind: str, feeds: dict[Address, Feed]) -> None:
        self._kind, self._feeds = kind, feeds
        self._logs_by_host: dict[str, list[str]] = {}
        self._missing_since_s: dict[str, float] = {}  # by Log

    def forget(self, host: str) -> None:
        self._logs_by_host.pop(host, None)

    async def run(self, interval_s: float) -> None:
        while True:
            await asyncio.sleep(interval_s)
            if self._missing():
                self._logs_by_host = await self._ask_nodes()
            self._tell_readers(self._missing() if self._logs_by_host else [])

    def _missing(self) -> list[str]:
        followed = {attribute for _, attribute in self._feeds}
        return sorted(followed.difference(logs_of(self._kind) or (), *self._logs_by_host.values()))

    async def _ask_nodes(self) -> dict[str, list[str]]:
        """Return the Logs of all hosts, or nothing if those of one are unknown."""
        found = {current_scheduler().node: logs_of(self._kind)}
        try:
            found |= await answers_of_all(logs_of, self._kind, timeout_s=READ_S_MAX)
        except ClusterError:
            return {}
        connected = node().nodes("this", "connected")
        return {host: logs for host, logs in found.items() if logs is not None and host in connected}

    def _tell_readers(self, missing: list[str]) -> None:
        now_s, before = asyncio.get_running_loop().time(), self._missing_since_s
        self._missing_since_s = {attribute: before.get(attribute, now_s) for attribute in missing}
        for attribute in missing:
            problem = UNDECLARED.format(attribute, *min(self._logs_by_host.items()))
            if attribute not in before:
                log.warning("readers of %r wait: %s", self._kind, problem)
            elif now_s - before[attribute] >= UNDECLARED_S_MAX:
                for (_, followed), feed in self._feeds.items():
                    if followed == attribute:
                        feed.fail(REFUSED, problem)
