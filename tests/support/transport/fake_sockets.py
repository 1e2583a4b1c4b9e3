"""Fake descriptors and monitors for unit tests of the ZeroMQ transport."""

from __future__ import annotations

import os
from collections import deque

from zmqcluster.network.transport.zeromq.socket_protocols import MonitorEvent


class ReadableFd:
    """A descriptor that can always be read."""

    def __init__(self) -> None:
        self.fd, self._write_fd = os.pipe()
        os.write(self._write_fd, b"!")

    def close(self) -> None:
        os.close(self.fd)
        os.close(self._write_fd)


class FakeMonitor(ReadableFd):
    """A ``SocketMonitor`` that reports the ``events`` of a test."""

    endpoint = ""

    def __init__(self, events: deque[tuple[MonitorEvent, int]] | None = None) -> None:
        super().__init__()
        self.events = deque() if events is None else events

    def next(self) -> tuple[MonitorEvent, int] | None:
        return self.events.popleft() if self.events else None
