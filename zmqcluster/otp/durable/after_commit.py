"""After-commit callbacks. They are part of the handler's write set, so whatever discards its change discards them."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Callable
from functools import partial
from typing import ParamSpec

from zmqcluster.core import at_end
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.feature import Feature
from zmqcluster.otp.durable.own_state import is_dry_run, own_state
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.process import spawn

__all__ = ["CommitCallbacks", "after_commit"]

log = logging.getLogger("zmqcluster.durable")

P = ParamSpec("P")


def after_commit(function: Callable[P, object], /, *arguments: P.args, **keywords: P.kwargs) -> None:
    """Call ``function(*arguments, **keywords)`` when the change of the running handler is committed.

    Unlike ``saved``, it also works in a call with ``once``, and in a message of ``on_commit`` or ``enqueue``. If the
    change is discarded, the function is not called. It runs **at most once**: it is not retried if it raises, and it is
    lost if the node dies or does not learn of the commit. Use a job for what must happen.

    The function may be async. It runs on the event loop in a process of its own, so pass it values, not ``self``; for
    blocking code write ``after_commit(asyncio.to_thread, send_mail, address)``. The reply does not wait for it. A node
    that stops waits for the callbacks of its running servers, within their shutdown time.

    Raises:
        UsageError: the caller is not a handler of a durable server.
        ConfigError: ``function`` cannot be called.
    """
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        given = type(function).__name__
        raise ConfigError(f"after_commit takes a function, not a {given}: write after_commit(send, order_id)")
    if is_dry_run():
        return
    state, name = own_state("after_commit()"), getattr(function, "__qualname__", type(function).__name__)
    start = partial(state.feature(CommitCallbacks).start, name, partial(function, *arguments, **keywords))
    state.pending_rows().reserve(0, "the callback", name).callbacks.append(start)


class CommitCallbacks(Feature):
    """The running callbacks of one server. They keep it awake, and outlive its crash."""

    def __init__(self, state: SavedState) -> None:
        self._key = state.store_key
        self._running: set[Pid] = set()
        self._ended = asyncio.Event()

    @property
    def is_busy(self) -> bool:
        return bool(self._running)

    def start(self, name: str, callback: Callable[[], object]) -> None:
        """The state writer calls this, so it runs no code of the program."""
        pid = spawn(self._run, name, callback)
        if at_end(pid, CommitCallbacks, self._on_end):
            self._running.add(pid)

    async def wait(self) -> None:
        while self._running:
            self._ended.clear()
            await self._ended.wait()

    async def _run(self, name: str, callback: Callable[[], object]) -> None:
        try:
            if inspect.isawaitable(result := callback()):
                await result
        except Exception:
            log.exception("%s %r: after_commit(%s) has failed, and is not retried", *self._key, name)
        except asyncio.CancelledError:
            log.warning("%s %r: after_commit(%s) was interrupted, and is not retried", *self._key, name)
            raise

    def _on_end(self, pid: Pid) -> None:
        self._running.discard(pid)
        self._ended.set()
