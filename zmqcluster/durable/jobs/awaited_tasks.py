"""Finds out what a job waits for, and which asyncio timeouts it has, by following what its tasks await.

runtime/introspection.py reads the private state of asyncio for it. Where it finds nothing, as behind the futures of
another library, a waiting job stays in memory, and a resumed one waits for its timers.
"""

import asyncio
from collections.abc import Callable, Container, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.errors import ConfigError
from zmqcluster.runtime import introspection
from zmqcluster.runtime.introspection import chain_of, held_by

TIMEOUTS = ("Timeout", "CancelScope")  # also of async_timeout and anyio


class TaskTimeout(NamedTuple):
    """The timeout of ``asyncio.timeout``, ``wait_for`` or ``wait``. ``when_s`` is a time of the loop."""

    owner: object
    when_s: float
    has_expired: bool
    expire: Callable[[], object]


class TaskWaits(NamedTuple):
    """What a task has in its variables and context managers, and the futures that it awaits."""

    held: list[Any]
    awaited: Iterable[Any]


Inspect = Callable[[Any], TaskWaits | None]


def waits_of(task: Any) -> TaskWaits | None:
    if not (chain := chain_of(task)):
        return None
    held = [each for coroutine in chain for each in held_by(coroutine)]
    return TaskWaits(held, introspection.awaited_in(chain[-1]) or [introspection.awaited_by(task)])


def is_timeout(value: object) -> bool:
    return type(value).__name__ in TIMEOUTS and not introspection.is_spent(value)


def awaits_only(process: Any, tasks: Container[object], inspect: Inspect | None = None) -> bool:
    """Whether a task can continue only through ``tasks``, without a timeout. So must the tasks in its variables."""
    todo, seen = [process], {process}
    while todo:
        future, held = todo.pop(), list[Any]()
        awaited = introspection.children_of(future)
        if hasattr(future, "get_coro"):
            if (waits := (inspect or waits_of)(future)) is None or any(map(is_timeout, waits.held)):
                return False
            held, awaited = waits
        pending = [future] if future in tasks else [each for each in awaited if not _is_done(each)]
        if not pending:
            return False
        found = {*pending, *_tasks_in(held, seen)} - seen
        todo += found
        seen |= found
    return True


def gathering_of(task: Any) -> object:
    """Return the ``gather`` or TaskGroup that alone waits for a task which is nothing but a ``zc.step``, or None."""
    callbacks = introspection.callbacks_of(task)
    if len(callbacks) != 1 or introspection.package_of(task.get_coro()) != __package__:
        return None
    return callbacks[0] if introspection.is_gathering_callback(callbacks[0]) else None


def timers_around(process: Any, *tasks: Any) -> Iterator[TaskTimeout]:
    """Iterate over the timers of these tasks, and of those that wait for them, up to ``process``."""
    for task in _tasks_around(process, tasks):
        yield from _timers_in(chain_of(task))


def is_under_timeout(process: Any, task: Any) -> asyncio.Future[bool]:
    """Whether the running task, or one that waits for it, is in ``asyncio.timeout`` or ``wait_for``.

    The answer may come only in the loop's next iteration, because only a suspended task shows its timers.
    """
    answer: asyncio.Future[bool] = task.get_loop().create_future()

    def look() -> None:
        if not answer.done():
            try:
                answer.set_result(_is_under_timeout(process, task))
            except ConfigError as error:  # this Python lacks a private name
                answer.set_exception(error)

    if task is process and not introspection.may_be_in_async_with():
        answer.set_result(False)
    else:
        task.get_loop().call_soon(look)
    return answer


def _is_under_timeout(process: Any, task: Any) -> bool:
    """The timeout of a task that is still in the block of its TaskGroup may be inside that block, and is left out."""
    around = _futures_around(process, [task])
    for each in around:
        chain = chain_of(each) if hasattr(each, "get_coro") else []
        timers = _timers_in([coroutine for coroutine in chain if introspection.package_of(coroutine) != __package__])
        if any(type(timer.owner) is asyncio.Timeout and not timer.has_expired for timer in timers):
            awaited = introspection.awaited_in(chain[-1]) or [introspection.awaited_by(each)]
            if each is task or not around.keys().isdisjoint(awaited):
                return True
    return False


def errors_around(process: Any, running: Any) -> Iterator[BaseException]:
    """Iterate over the exceptions that the tasks which wait for the running one may be handling, up to ``process``."""
    for task in _tasks_around(process, [running]):
        if task is not running:
            yield from introspection.errors_held_by(task)


def _tasks_around(process: Any, tasks: Iterable[Any]) -> list[Any]:
    return [future for future in _futures_around(process, tasks) if hasattr(future, "get_coro")]


def _futures_around(process: Any, tasks: Iterable[Any]) -> dict[Any, None]:
    todo = list(seen := dict.fromkeys((process, *tasks)))
    for future in todo:
        if future is not process:
            found = dict.fromkeys(each for each in _waiters_of(future) if each not in seen)
            todo += found
            seen |= found
    return seen


def _tasks_in(values: list[Any], seen: set[Any]) -> Iterator[Any]:
    """``seen`` gets the ids of the collections, which many tasks may share."""
    for value in values:
        items = introspection.tasks_of_group(value) if type(value) is asyncio.TaskGroup else value
        if type(items) not in (list, tuple, set, dict):
            items = [items]
        elif id(items) in seen:
            continue
        else:
            seen.add(id(items))
            items = introspection.items_of(items)
        yield from (each for each in items if _is_task(each) and not _is_done(each))


def _is_done(awaited: object) -> bool:
    return asyncio.isfuture(awaited) and awaited.done()


def _is_task(value: object) -> bool:
    return hasattr(type(value), "get_coro") or introspection.is_gather(value)


def _timers_in(chain: list[Any]) -> Iterator[TaskTimeout]:
    for coroutine in chain:
        for each in held_by(coroutine):
            if type(each) is asyncio.Timeout and (each.expired() or not introspection.is_spent(each)):
                yield TaskTimeout(each, each.when() or 0.0, each.expired(), partial(each.reschedule, float("-inf")))
        if (timer := introspection.timer_in(coroutine)) is not None:
            handle, waiter = timer
            has_expired = waiter.done() and not waiter.cancelled()
            yield TaskTimeout(waiter, handle.when(), has_expired, partial(_release, waiter))


def _release(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


def _waiters_of(future: Any) -> Iterator[Any]:
    """Iterate over the tasks and futures that its callbacks refer to, also through the queue of ``as_completed``."""
    for callback in introspection.callbacks_of(future):
        owner = getattr(callback, "__self__", None)
        arguments = getattr(callback, "args", ())
        enclosed = introspection.enclosed_by(callback)
        for each in (owner, *arguments, *enclosed):
            yield from filter(asyncio.isfuture, (each, *introspection.woken_by(each)))
