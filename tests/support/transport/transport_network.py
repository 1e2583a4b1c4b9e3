"""Transport networks for tests: the same nodes on ZeroMQ sockets and in memory.

A test says ``await network.until(predicate)``. The predicate is checked after each event of a handler or a dial, so no
test sleeps.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.node_process import free_port
from zmqcluster.ids import NodeName
from zmqcluster.native.frame_io import CallableFrameReceiver
from zmqcluster.network.transport.interface import Dial, DialEvent, Endpoints, Transport
from zmqcluster.network.transport.memory.network import MemoryNetwork
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.network.transport.zeromq.transport import ZmqTransport

COOKIE = "a cookie for tests"
# kind -> which of a node's endpoints is dialled, and the options of all nodes. The first node is the one that dials.
ZMQ_KINDS: dict[str, tuple[int, dict[str, Any]]] = {
    "ipc": (0, {}),
    "ipc-cookie": (0, {"cookie": COOKIE}),
    "tcp-cookie": (1, {"cookie": COOKIE}),
    "ipc-direct": (0, {}),
    "ipc-direct-dialler": (0, {"cookie": COOKIE}),
    "ipc-direct-acceptor": (0, {"cookie": COOKIE}),
}
KINDS = [*ZMQ_KINDS, "memory"]


class TransportNetwork:
    """The nodes of one test; ``log`` has all events, for the message of a test that fails."""

    def __init__(self, kind: str, run_dir: Path) -> None:
        self.kind = kind
        self.log: list[tuple[str, str, object]] = []
        self._run_dir = run_dir
        self._nodes: list[RecordingNode] = []
        self._new_event = asyncio.Event()
        self._memory: MemoryNetwork | None = None

    def __repr__(self) -> str:
        return f"<{self.kind}: {self.log}>"

    def name(self, name: str) -> NodeName:
        return NodeName.parse(f"{name}@127.0.0.1:{free_port()}")

    def node(self, name: str | NodeName, **options: Any) -> RecordingNode:
        """Return a node that is not open yet; options: of ``ZmqTransport``, in memory only the cookie."""
        full_name = name if isinstance(name, NodeName) else self.name(name)
        node = RecordingNode(self, full_name, self._transport(full_name, options))
        self._nodes.append(node)
        return node

    def _transport(self, name: NodeName, options: dict[str, Any]) -> Transport:
        if self.kind == "memory":
            if self._memory is None:
                self._memory = MemoryNetwork(asyncio.get_running_loop())
            return self._memory.transport(name, cookie=(options.get("cookie") or "").encode())
        is_first = not self._nodes
        direct = {"ipc-direct": True, "ipc-direct-dialler": is_first, "ipc-direct-acceptor": not is_first}
        defaults = {"cookie": None, "run_dirs": RunDirectories(self._run_dir), **ZMQ_KINDS[self.kind][1]}
        return ZmqTransport(name, **(defaults | {"direct_ipc": direct.get(self.kind, False)} | options))

    async def open(self, name: str | NodeName, **options: Any) -> RecordingNode:
        node = self.node(name, **options)
        await node.open()
        return node

    def choose(self, endpoints: tuple[str, ...]) -> str:
        """Return the one of a node's endpoints that this kind of network uses."""
        return endpoints[0 if self.kind == "memory" else ZMQ_KINDS[self.kind][0]]

    def record(self, node: str, event: str, value: object) -> None:
        self.log.append((node, event, value))
        self._new_event.set()

    async def until(self, predicate: Callable[[], object]) -> None:
        while not predicate():
            self._new_event.clear()
            await self._new_event.wait()

    async def close(self) -> None:
        for node in self._nodes:
            await node.transport.close()


class RecordingNode:
    """A transport and its handler, which records all that it is given."""

    def __init__(self, network: TransportNetwork, name: NodeName, transport: Transport) -> None:
        self.network = network
        self.name = name
        self.transport = transport
        self.endpoints = Endpoints((), ())
        self.batches: list[list[tuple[bytes, bytes]]] = []
        self.gossip: list[bytes] = []
        self.datagrams: list[tuple[bytes, str]] = []
        self.refused: list[tuple[str, str]] = []
        self.frame_receiver = CallableFrameReceiver(self._feed, self._begin, self._end)
        self._open_batch: list[tuple[bytes, bytes]] | None = None

    @property
    def frames(self) -> list[bytes]:
        return [frame for batch in self.batches for _, frame in batch]

    @property
    def sources(self) -> set[bytes]:
        return {source for batch in self.batches for source, _ in batch}

    @property
    def frame_endpoint(self) -> str:
        return self.network.choose(self.endpoints.frames)

    @property
    def gossip_endpoint(self) -> str:
        return self.network.choose(self.endpoints.gossip)

    async def open(self) -> None:
        self.endpoints = await self.transport.open(self)

    def dial(self, endpoint: str) -> RecordingDial:
        return RecordingDial(self, endpoint)

    def _begin(self) -> None:
        assert self._open_batch is None, "a batch within a batch"
        self._open_batch = []

    def _feed(self, source: bytes, frame: bytes) -> None:
        assert self._open_batch is not None, "a frame outside of a batch"
        self._open_batch.append((source, frame))

    def _end(self) -> None:
        assert self._open_batch, "a batch without a frame"
        self.batches.append(self._open_batch)
        self.network.record(self.name.name, "batch", len(self._open_batch))
        self._open_batch = None

    def on_datagram(self, datagram: bytes, source: str) -> None:
        self.datagrams.append((datagram, source))
        self.network.record(self.name.name, "datagram", datagram[:16])

    def on_datagram_threadsafe(self, datagram: bytes, source: str) -> None: ...

    def on_gossip(self, frame: bytes) -> None:
        self.gossip.append(frame)
        self.network.record(self.name.name, "gossip", frame[:16])

    def on_refused(self, address: str, problem: str) -> None:
        self.refused.append((address, problem))
        self.network.record(self.name.name, "refused", (address, problem))


class RecordingDial:
    """A dial that records its events and replies."""

    def __init__(self, node: RecordingNode, endpoint: str, *, is_duplex: bool = False) -> None:
        self.events: list[DialEvent] = []
        self.replies: list[bytes] = []
        self._node = node
        self._dial: Dial = node.transport.dial(endpoint, self._on_event, self._on_reply, "", is_duplex)

    def push(self, frame: bytes) -> bool:
        return self._dial.frame_sender.push_bytes(frame)

    def established(self, source: bytes = b"") -> None:
        self._dial.established(source)

    def close(self) -> None:
        self._dial.close()

    async def connected(self) -> RecordingDial:
        await self.until(DialEvent.CONNECTED)
        return self

    async def first(self) -> DialEvent:
        """Return the first event."""
        await self._node.network.until(lambda: self.events)
        return self.events[0]

    async def until(self, event: DialEvent) -> None:
        await self._node.network.until(lambda: event in self.events)

    def _on_event(self, event: DialEvent) -> None:
        self.events.append(event)
        self._node.network.record(self._node.name.name, "event", event.name)

    def _on_reply(self, frame: bytes) -> None:
        self.replies.append(frame)
        self._node.network.record(self._node.name.name, "reply", frame[:16])
