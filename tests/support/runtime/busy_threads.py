"""A loop on which ``asyncio.to_thread`` and ``getaddrinfo`` never get a thread."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor

WITHIN_S = 20


@contextlib.asynccontextmanager
async def busy_threads() -> AsyncIterator[None]:
    """Keep the default executor of the running loop busy. A block that waits for it raises TimeoutError."""
    loop, released = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    blocked = loop.run_in_executor(None, released.wait)
    try:
        async with asyncio.timeout(WITHIN_S):
            yield
    finally:
        released.set()
        await blocked
