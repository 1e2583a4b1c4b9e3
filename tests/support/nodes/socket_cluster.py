"""A cluster of nodes on sockets in one loop. Each node has its own run directory, so they connect over tcp."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.loops import eventually
from tests.support.node_process import free_port
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import receive, send


class SocketCluster:
    """Starts nodes, named by a letter, and records the node events of each."""

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch) -> None:
        self.nodes: dict[str, Node] = {}
        self.events: dict[str, list[str]] = {}
        self._folder = folder
        self._patch = patch

    def __repr__(self) -> str:
        return f"<{self.events}>"

    async def start(self, letter: str, *, over_ipc: bool = False, is_client: bool = False, **options: Any) -> Node:
        """Start ``letter@127.0.0.1``; a node that was started before is restarted under the same name.

        Args:
            over_ipc: use a run directory that is shared by all such nodes.
            options: of ``Node``.
        """
        node = self._make(letter, over_ipc, options)
        if is_client:
            node._become_client()
        await node.start()
        self.nodes[letter] = node
        return node

    def _make(self, letter: str, over_ipc: bool, options: dict[str, Any]) -> Node:
        earlier = self.nodes.get(letter)
        name = earlier.name if earlier else f"{letter}@127.0.0.1:{free_port()}"
        run_dir = self._folder / ("shared" if over_ipc else letter)
        run_dir.mkdir(mode=0o700, exist_ok=True)
        self._patch.setenv("ZMQCLUSTER_RUN_DIR", str(run_dir))
        node = Node(name, timing=Timing.local(), **options)
        events = self.events.setdefault(letter, [])
        node.watch(lambda event: events.append(_text(event)))
        return node

    async def stop(self, letter: str) -> None:
        node = self.nodes[letter]
        node.scheduler.close()
        await node.stop()

    async def close(self) -> None:
        for node in self.nodes.values():
            with contextlib.suppress(Exception):
                node.scheduler.close()
                await node.stop()


def _text(event: Any) -> str:
    match event:
        case NodeUp(node):
            return f"up {node[0]}"
        case NodeDown(node, reason):
            return f"down {node[0]} {reason}"
    return repr(event)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[SocketCluster]:
    with tempfile.TemporaryDirectory(prefix="zmqcluster-") as folder:  # tmp_path is too long for sockets
        yield SocketCluster(Path(folder), monkeypatch)


class Traffic:
    """Numbers that one node sends to a process of another in every turn of the loop, until ``end``."""

    def __init__(self, sender: Node, receiver: Node) -> None:
        self.received: list[int] = []
        self.sent_count = 0
        self._is_over = False
        receiver.scheduler.spawn(self._receive(), name="traffic")
        sender.scheduler.spawn(self._send(("traffic", str(receiver.name))))

    async def _receive(self) -> None:
        while True:
            self.received.append(await receive())

    async def _send(self, dest: tuple[str, str]) -> None:
        while not self._is_over:
            for _ in range(20):
                self.sent_count += 1
                send(dest, self.sent_count)
            await asyncio.sleep(0.001)

    async def end(self) -> None:
        """Stop sending, and check that all numbers arrived once and in order."""
        self._is_over = True
        await eventually(lambda: len(self.received) >= self.sent_count)
        assert self.received == list(range(1, self.sent_count + 1))
