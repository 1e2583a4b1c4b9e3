"""Numbered messages to another node, and a receiver that checks their order.

    sender   ── ("stream", 1), ("stream", 2) ... at a constant rate, also while the node is down ──> receiver
    prints: sent 60000 unacked 731 dropped 12          prints: heard 59257 gaps 3, or: stray 17, repeated 18, torn 19

The messages that did not arrive are among the unacknowledged and the dropped ones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from zmqcluster import telemetry
from zmqcluster.errors import LinkBusy
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.overload import overload_counts
from zmqcluster.runtime.process import receive, send
from zmqcluster.runtime.process import self as this_process

Report = Callable[..., None]

BURST_S = 0.001


async def send_stream(node: Node, peer: str, per_s: int, end: asyncio.Event, report: Report) -> None:
    """Send ``per_s`` messages a second, and a last one after ``end``; report the sent, unacknowledged and dropped."""
    unacked: list[int] = []
    telemetry.attach("stream", "zmqcluster.node.down", lambda _, fields: unacked.append(fields["unacked_count"]))
    loop, number, refused = asyncio.get_running_loop(), 0, 0
    began_s = loop.time()
    while not end.is_set():
        for _ in range(int(per_s * (loop.time() - began_s)) - number):
            number += 1
            try:
                send((StreamReceiver.NAME, peer), ("stream", number))
            except LinkBusy:
                refused += 1
        await asyncio.sleep(BURST_S)
    await flushed(node, peer)
    number += 1
    send((StreamReceiver.NAME, peer), ("stream", number))
    await flushed(node, peer)  # or the last session has ended, which the handler must hear of
    telemetry.detach("stream", "zmqcluster.node.down")
    unsent = sum(count for reason, _, count in overload_counts(node.scheduler) if reason == "node_unreachable")
    report("sent", number, "unacked", sum(unacked), "dropped", unsent + refused)


async def flushed(node: Node, peer: str) -> None:
    """Wait until all messages are acknowledged."""
    while (connection := node.scheduler.connection_to(peer)) is not None:
        if not connection.buffered_bytes and not connection.unacked_count:
            break
        await asyncio.sleep(0.02)


class StreamReceiver:
    """Receives a stream, and reports each message out of order."""

    NAME = "receiver"

    def __init__(self, node: Node, report: Report) -> None:
        self._node = node
        self._report = report
        self._is_up = False
        self._last = 0
        self._received_count = 0
        self._gaps_count = 0
        self._is_fresh = True  # no message came in this session

    def start(self) -> None:
        self._is_up = bool(self._node.nodes())
        self._node.scheduler.spawn(self._receive(), name=self.NAME)

    async def _receive(self) -> None:
        self._node.monitor_nodes(this_process())
        while True:
            match await receive():
                case NodeUp():
                    self._is_up = self._is_fresh = True
                case NodeDown():
                    self._is_up = False
                case ("stream", number):
                    self._on_number(number)
                case "report":
                    self._report("heard", self._received_count, "gaps", self._gaps_count, "last", self._last)

    def _on_number(self, number: int) -> None:
        if not self._is_up:
            self._report("stray", number)
        if number <= self._last:
            self._report("repeated", number, "after", self._last)
        if number > self._last + 1:
            self._gaps_count += 1
            if not self._is_fresh:
                self._report("torn", number, "after", self._last)
        self._last, self._is_fresh = number, False
        self._received_count += 1
