"""Read queue: a node's reads of the Logs of one kind, a batch at a time. A node without a store asks a host."""

from __future__ import annotations

import asyncio
import logging
import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from zmqcluster.cluster.workers.follow.log_pages import Address, Cursor, LogPage, read_pages
from zmqcluster.cluster.workers.follow.publisher import PUBLISHER, READ_S_MAX
from zmqcluster.cluster.workers.mail.relay import ask_hosts
from zmqcluster.runtime.current_node import node

__all__ = ["ReadQueue"]

log = logging.getLogger("zmqcluster.cluster")

BATCH_MAX = 256  # of the urgent reads, and of the routine ones
RETRY_S = 0.25
NO_HOST = "readers of the Logs of %r wait: this node has no store, and no node that runs these Workers answers"


class PageRead(NamedTuple):
    address: Address
    cursor: Cursor
    on_page: Callable[[LogPage], None]


class ReadQueue:
    """``run`` is its process.

    Attributes:
        round: the number of the batch that is collected now.
        hosts: the connected nodes that run the workers.
    """

    def __init__(self, kind: str) -> None:
        self.round = 1
        self.hosts: dict[str, None] = {}
        self._kind = kind
        self._urgent: deque[PageRead] = deque()
        self._routine: deque[PageRead] = deque()  # a reader who has something to read does not wait behind these
        self._has_work = asyncio.Event()
        self._has_new_host = asyncio.Event()
        self._host = ""  # that has answered last

    def ask(self, address: Address, cursor: Cursor, on_page: Callable[[LogPage], None], *, is_routine: bool) -> None:
        (self._routine if is_routine else self._urgent).append(PageRead(address, cursor, on_page))
        self._has_work.set()

    def on_host(self, name: str) -> None:
        if name not in self.hosts:
            self.hosts[name] = None
            self._has_new_host.set()

    async def run(self) -> None:
        while True:
            while not (self._urgent or self._routine):
                self._has_work.clear()
                await self._has_work.wait()
            self.round += 1
            queues = (self._urgent, self._routine)
            batch = [queue.popleft() for queue in queues for _ in range(min(len(queue), BATCH_MAX))]
            wanted = [(read.address, read.cursor) for read in batch]
            pages = await (self._ask_hosts(wanted) if node().store is None else read_pages(self._kind, wanted))
            self._urgent.extendleft(reversed(batch[len(pages) :]))
            for read, page in zip(batch, pages, strict=False):
                read.on_page(page)

    async def _ask_hosts(self, wanted: list[tuple[Address, Cursor]]) -> list[LogPage]:
        """Return the pages of the first cursors."""
        request = [(address, tuple(cursor)) for address, cursor in wanted]
        warned_from_s = asyncio.get_running_loop().time() + READ_S_MAX
        hosts = list(self.hosts)
        while True:
            self._has_new_host.clear()
            host, pages = await ask_hosts(PUBLISHER + self._kind, hosts, self._host, request, READ_S_MAX)
            if pages:
                self._host = host
                return [LogPage(Cursor(*cursor), *others) for cursor, *others in pages]
            if asyncio.get_running_loop().time() >= warned_from_s:
                warned_from_s = math.inf
                log.warning(NO_HOST, self._kind)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._has_new_host.wait(), RETRY_S)
            hosts = list(self.hosts) or node().nodes("connected")  # a busy connection may have lost a host's answer
