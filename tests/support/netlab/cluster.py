"""Cluster in a network lab: a node on each host, and their views of each other."""

from __future__ import annotations

import time
from collections.abc import Mapping
from types import TracebackType

from tests.support.netlab.lab import Lab
from tests.support.node_process import WITHIN_S, NodeProcess
from zmqcluster.network.protocol.timing import Timing

POLL_S = 0.01


class LabCluster:
    """A node on each of ``hosts`` hosts, with the name of its host; all connect to each other."""

    def __init__(self, hosts: int, *, timing: str = "local", seed: int = 0) -> None:
        self.lab = Lab(hosts, seed=seed)
        self.timing: Timing = getattr(Timing, timing)()
        self.silence_s = self.timing.silence_ms / 1000
        self.nodes: dict[str, NodeProcess] = {}
        self._preset = timing
        self._marks: dict[str, int] = {}

    def __enter__(self) -> LabCluster:
        self.lab.__enter__()
        for host in self.lab:
            self.nodes[host.name] = host.start_node(timing=self._preset)
        self.await_mesh()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.lab.__exit__(kind, error, trace)

    def __getitem__(self, name: str) -> NodeProcess:
        return self.nodes[name]

    @property
    def mesh(self) -> dict[str, str]:
        """The views of a fully connected cluster."""
        return {name: "".join(sorted(self.nodes.keys() - {name})) for name in self.nodes}

    def views(self) -> dict[str, str]:
        """The connected peers of each node."""
        return {name: "".join(sorted(node.seen())) for name, node in self.nodes.items()}

    def mark(self) -> None:
        """Start the list of ``events`` now."""
        for name, node in self.nodes.items():
            node.seen()
            self._marks[name] = len(node.lines)

    def await_views(self, views: Mapping[str, str]) -> None:
        """Wait until the given nodes have these views.

        Raises:
            AssertionError: they do not have them within ``WITHIN_S``; the message has their views and the faults.
        """
        deadline_s = time.monotonic() + WITHIN_S
        while {name: seen for name, seen in self.views().items() if name in views} != dict(views):
            if time.monotonic() > deadline_s:
                faults = "\n".join(f"{at_s:8.3f} s  {what}" for at_s, what in self.lab.log[-10:])
                raise AssertionError(f"within {WITHIN_S} s not {views}, but {self.views()}\n{faults}")
            time.sleep(POLL_S)

    def await_mesh(self) -> None:
        self.await_views(self.mesh)

    def events(self, name: str) -> list[str]:
        """Return the nodeups and nodedowns that a node has reported since the mark."""
        node = self.nodes[name]
        node.seen()
        lines = [line.split(" ") for line in node.lines[self._marks.get(name, 0) :]]
        return [" ".join([words[0], words[1][0], *words[2:]]) for words in lines if words[0] in ("up", "down")]

    def recover(self) -> None:
        """Undo all faults, and wait until all nodes are connected."""
        self.lab.heal()
        for host in self.lab:
            host.thaw()
            host.plug()
        self.await_mesh()
