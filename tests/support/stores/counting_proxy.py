"""A proxy in front of the tests' PostgreSQL that counts round trips, in a thread of its own."""

from __future__ import annotations

import asyncio
import tempfile
import threading
from collections.abc import Generator
from contextlib import closing, contextmanager

from tests.support.postgres_server import WITHIN_S, server

SOCKET = ".s.PGSQL.5432"
SYNC = b"S"


class CountingProxy:
    """``trips`` has the bytes of each request for which a client has waited: its login, or all up to a Sync."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.trips: list[bytes] = []
        self._links: list[asyncio.Task[object] | None] = []

    def take(self) -> list[bytes]:
        """Return the round trips since the last call."""
        trips, self.trips = self.trips, []
        return trips

    async def link(self, requests: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        self._links.append(asyncio.current_task())
        answers, to_server = await asyncio.open_unix_connection(server() / SOCKET)
        await asyncio.gather(self._count(requests, to_server), _copy(answers, to_client), return_exceptions=True)

    async def wait_closed(self) -> None:
        await asyncio.gather(*filter(None, self._links))

    async def _count(self, source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with closing(target):
            head_bytes, request = 4, b""  # the first message has no type
            while True:
                head = await source.readexactly(head_bytes)
                message = head + await source.readexactly(int.from_bytes(head[-4:]) - 4)
                request += message
                if head_bytes == 4 or head.startswith(SYNC):
                    self.trips.append(request)
                    head_bytes, request = 5, b""
                target.write(message)  # after the count, which is thus complete when the client has its answer


async def _copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with closing(target):
        while data := await source.read(2**16):
            target.write(data)
            await target.drain()  # otherwise a long answer piles up here, in the process whose memory a test measures


@contextmanager
def counting_proxy(url: str) -> Generator[CountingProxy]:
    """Yield a proxy to the database at ``url``. Its clients must have closed their connections at the end."""
    with tempfile.TemporaryDirectory(prefix="pg") as folder, closing(asyncio.new_event_loop()) as loop:
        proxy = CountingProxy(url.replace(str(server()), folder))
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
