"""Mutex per key: one process holds the lock of a key, and the others wait in FIFO order.

    locks: key ──> KeyLock(holder, waiting: promise, promise, ..)        absent while no process holds the lock

There is no lock process and no timeout. When a holder exits for any reason, the core unwinds its coroutine, which
leaves the ``async with`` and releases the lock. Invariant: a lock in the table has a holder; the last release removes
it. Source: Registry.lock/3 of Elixir 1.18.
"""

from collections import OrderedDict
from contextlib import suppress
from types import TracebackType

from zmqcluster.core import Call, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import NotInProcess, UsageError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.runtime.fairness import let_others_run


class KeyLock:
    """The holder of one lock, and the processes that wait for it."""

    __slots__ = ("holder", "waiting")

    def __init__(self, holder: Pid | None) -> None:
        self.holder = holder  # None: a plain asyncio task
        self.waiting: OrderedDict[Call, Pid | None] = OrderedDict()


class LockScope:
    """Context manager for ``async with``: holds the lock of the key inside the block."""

    __slots__ = ("_key", "_locks")

    def __init__(self, locks: dict[Key, KeyLock], key: Key) -> None:
        self._locks = locks
        self._key = key

    async def __aenter__(self) -> None:
        await let_others_run(current_scheduler())  # before the lock is taken: this await may raise
        caller = _self_or_none()
        lock = self._locks.get(self._key)
        if lock is None:
            self._locks[self._key] = KeyLock(caller)
            return
        if caller is not None and lock.holder == caller:
            raise UsageError(f"{caller!r} already holds the lock of {self._key!r}: it would wait for itself")
        granted = current_scheduler().promise()
        lock.waiting[granted] = caller
        try:
            await granted
        except BaseException:
            lock.waiting.pop(granted, None)  # otherwise cancelled waiters would pile up behind a slow holder
            if granted.done() and not granted.cancelled():  # the lock was granted, but this process ends before it runs
                self._release()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._release()

    def _release(self) -> None:
        """Grant the lock to the first waiter. This must not await, because it may run in a process that is exiting."""
        lock = self._locks[self._key]
        while lock.waiting:
            granted, caller = lock.waiting.popitem(last=False)
            if not granted.done():
                lock.holder = caller
                granted.reply(None)
                return
        del self._locks[self._key]


def _self_or_none() -> Pid | None:
    with suppress(NotInProcess):
        return current_pid()
    return None
