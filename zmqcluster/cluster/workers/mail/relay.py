"""Relay: hands the hints of a node that cannot start the workers of a kind to one peer that can.

The node does not know which peers run them, so it asks one after another, and stays with the first that accepts.
"""

from __future__ import annotations

from typing import Any

from zmqcluster.core import current_scheduler, hash64
from zmqcluster.errors import ClusterError
from zmqcluster.otp.durable.peer_requests import ask_any
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import register

__all__ = ["PREFIX", "Relay", "ask_hosts", "is_connected"]

PREFIX = "zmqcluster.bell:"  # of the name of a WakerServer: part of the wire format
ANSWER_S_MAX = 1.0


def is_connected(peer: str) -> bool:
    links = node().links
    return links is not None and peer in links.up


async def ask_hosts(name: str, hosts: list[str], first: str, request: object, timeout_s: float) -> tuple[str, Any]:
    """Call ``name`` on one host after another until a reply is true. Return that host and its reply, or "" and None.

    After ``first``, each node has its own order, which spreads the load.
    """
    scheduler = current_scheduler()

    async def ask(host: str) -> Any:
        if not is_connected(host):
            return None
        return await scheduler.call((name, host), request, timeout_s) or None

    in_order = sorted(hosts, key=lambda host: (host != first, hash64(f"{scheduler.node} {host}".encode())))
    answer = await ask_any(in_order, ask, skip_on=(ClusterError,))  # that node, or its store, is lost
    return answer.host, answer.value


class Relay:
    """``hints`` wait for the next request; the caller adds to them, and calls ``start``."""

    def __init__(self, kind: str) -> None:
        self.hints: dict[str, int] = {}
        self._kind = kind
        self._peer = ""  # that has accepted the last request
        self._is_running = False

    def start(self) -> None:
        if self.hints and not self._is_running:
            self._is_running = True
            current_scheduler().spawn(self._run())

    async def _run(self) -> None:
        register(f"zmqcluster.relay:{self._kind}")
        try:
            while self.hints:
                hints, self.hints = self.hints, {}
                peers = node().nodes("connected")  # if none accepts, the hints are left to the scan
                self._peer, _ = await ask_hosts(PREFIX + self._kind, peers, self._peer, hints, ANSWER_S_MAX)
        finally:
            self._is_running = False
