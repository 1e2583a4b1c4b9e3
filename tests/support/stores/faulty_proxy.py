"""A proxy between one program and PostgreSQL, which delays all traffic or loses answers, in a thread of its own."""

from __future__ import annotations

import asyncio
import tempfile
import threading
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random

from tests.support.postgres_server import WITHIN_S
from tests.support.stores.counting_proxy import SOCKET


class FaultyProxy:
    """The test sets its attributes.

    Attributes:
        target: the folder of the server for new connections.
        is_cut: nothing passes. It all arrives afterwards, even a commit whose client has given up.
        lost_share: so many of the answers are lost, with their connections.
    """

    def __init__(self, folder: str, target: Path, seed: int) -> None:
        self.url = f"postgresql://test@/postgres?host={folder}"
        self.target = target
        self.is_cut = False
        self.lost_share = 0.0
        self.lost_count = 0
        self._random = Random(seed)
        self._links: list[asyncio.Task[object] | None] = []

    async def link(self, requests: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        self._links.append(asyncio.current_task())
        try:
            answers, to_server = await asyncio.open_unix_connection(self.target / SOCKET)
        except OSError:  # the server is down
            to_client.close()
            return
        directions = self._copy(requests, to_server, may_lose=False), self._copy(answers, to_client, may_lose=True)
        await asyncio.gather(*directions, return_exceptions=True)

    async def wait_closed(self) -> None:
        self.is_cut = False
        await asyncio.gather(*filter(None, self._links))

    async def _copy(self, source: asyncio.StreamReader, target: asyncio.StreamWriter, *, may_lose: bool) -> None:
        with closing(target):
            while data := await source.read(2**16):
                while self.is_cut:
                    await asyncio.sleep(0.1)
                if may_lose and self._random.random() < self.lost_share:
                    self.lost_count += 1
                    return
                target.write(data)


@contextmanager
def faulty_proxy(target: Path, seed: int) -> Generator[FaultyProxy]:
    """Its clients must have closed their connections at the end."""
    with tempfile.TemporaryDirectory(prefix="pg") as folder, closing(asyncio.new_event_loop()) as loop:
        proxy = FaultyProxy(folder, target, seed)
        listener = loop.run_until_complete(asyncio.start_unix_server(proxy.link, f"{folder}/{SOCKET}"))
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield proxy
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            listener.close()
            loop.run_until_complete(asyncio.wait_for(proxy.wait_closed(), WITHIN_S))
