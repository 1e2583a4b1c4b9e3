"""Contents of a process: the state of a server, the variables of its code, and its unhandled messages.

For the rare case in which somebody must know whether a process has a certain value. Rule: the search is short. It ends
after ``VALUES_MAX`` values, which takes some hundred microseconds.
"""

from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from zmqcluster.core import Cast, Scheduler
from zmqcluster.ids import Pid, Ref
from zmqcluster.runtime.introspection import variables_of

VALUES_MAX = 2_000
DEPTH_MAX = 4  # self.jobs[7].caller
PLAIN = (str, bytes, int, float, type, ModuleType, FunctionType, BuiltinFunctionType, MethodType, Pid, Ref)
UNSEARCHED = (*PLAIN, AbstractEventLoop)  # a loop has the callbacks and timers of all processes


class TooManyValues(Exception):
    """There are more than ``VALUES_MAX`` values."""


def may_have(scheduler: Scheduler, pid: Pid, value: object) -> bool:
    """Whether a process holds ``value``. Also true if it holds too much, or an object that cannot be inspected."""
    try:
        return any(type(each) is type(value) and each == value for each in values_within(_contents(scheduler, pid)))
    except Exception:  # TooManyValues, or what an object of the program raises: a proxy may be bound to nothing
        return True


def _contents(scheduler: Scheduler, pid: Pid) -> list[Any]:
    server, coroutine = scheduler.server_of(pid), scheduler.coroutine_at(pid)
    return [server, *variables_of(coroutine), *scheduler.messages_at(pid)]


def variables_of_error(error: BaseException | None) -> Iterator[Any]:
    """The variables of the functions that raised ``error``, and of their callers."""
    trace = None if error is None else error.__traceback__
    while trace is not None:
        if trace.tb_frame.f_locals is not trace.tb_frame.f_globals:
            yield from trace.tb_frame.f_locals.values()
        trace = trace.tb_next


def values_within(values: Iterable[Any]) -> Iterator[Any]:
    """``values`` and what is in them, the nearest first. Raises TooManyValues, and what the objects raise."""
    seen: dict[int, Any] = {}  # keeps them alive, so that no id is used again
    rows = deque([(values, 0)])
    while rows:
        row, depth = rows.popleft()
        for value in row:
            if value is None or id(value) in seen:
                continue
            if len(seen) == VALUES_MAX:
                raise TooManyValues
            seen[id(value)] = value
            yield value
            if depth < DEPTH_MAX and not isinstance(value, UNSEARCHED):
                rows.append((_parts(value), depth + 1))


def _parts(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return chain(value, value.values())
    if isinstance(value, list | tuple | set | frozenset | deque):
        return value
    if isinstance(value, Cast):
        return (value.request, value.keywords)
    slots = [name for cls in type(value).__mro__ for name in vars(cls).get("__slots__", ()) if name != "__dict__"]
    return chain(getattr(value, "__dict__", {}).values(), [getattr(value, name, None) for name in slots])
