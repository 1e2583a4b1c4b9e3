"""AnyIO on the loop of a test. Starlette's ``TestClient`` runs its application in a *blocking portal* of AnyIO.

That is normally a new loop in a new thread, from which routes could not call the workers of the test's node.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

import anyio.from_thread
import anyio.to_thread
from anyio.from_thread import BlockingPortal

from zmqcluster.support.private_names import private_attribute
from zmqcluster.testing.isolation.thread_bridge import real_time
from zmqcluster.testing.virtual_loop import VirtualLoop

NO_THREAD = -1
LOOP_THREAD = "_event_loop_thread_id"  # of a portal, which refuses calls from that thread


def patch_anyio(
    patches: ExitStack, loop_of_portal: Callable[[], VirtualLoop | None], pool_threads: set[threading.Thread]
) -> None:
    """Start portals on the loop that the function returns, if any, and let virtual time wait for ``def`` routes.

    The threads that run these routes are added to ``pool_threads``.
    """
    plain_portal, plain_run_sync = anyio.from_thread.start_blocking_portal, anyio.to_thread.run_sync

    def start_blocking_portal(backend: str = "asyncio", *arguments: Any, **options: Any) -> Any:
        loop = loop_of_portal() if backend == "asyncio" else None
        return plain_portal(backend, *arguments, **options) if loop is None else _portal_on(loop)

    def run_in_pool(function: Callable[..., Any], *arguments: Any) -> Any:
        pool_threads.add(threading.current_thread())
        return function(*arguments)

    async def run_sync(func: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        loop = asyncio._get_running_loop()
        if not isinstance(loop, VirtualLoop):
            return await plain_run_sync(func, *arguments, **options)
        with real_time(loop):
            return await plain_run_sync(run_in_pool, func, *arguments, **options)

    patches.enter_context(patch.object(anyio.from_thread, "start_blocking_portal", start_blocking_portal))
    patches.enter_context(patch.object(anyio.to_thread, "run_sync", run_sync))


@contextmanager
def _portal_on(loop: VirtualLoop) -> Iterator[BlockingPortal]:
    started: Future[BlockingPortal] = Future()

    async def serve() -> None:
        async with BlockingPortal() as portal:
            started.set_result(portal)
            await portal.sleep_until_stopped()

    ended = asyncio.run_coroutine_threadsafe(serve(), loop)
    portal, has_failed = started.result(), True
    try:
        private_attribute("anyio", portal, LOOP_THREAD)  # an assignment alone would not notice a new name
        setattr(portal, LOOP_THREAD, NO_THREAD)  # here the loop's thread is the test's
        yield portal
        has_failed = False
    finally:
        if not loop.is_closed():
            asyncio.run_coroutine_threadsafe(portal.stop(has_failed), loop).result()
            ended.result()
