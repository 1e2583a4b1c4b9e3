"""Coroutine of a process whose function is not async, under the name of that function.

In Python, because a coroutine of Cython has lost its name when its crash is reported.
"""

import inspect
from collections.abc import Callable, Coroutine
from functools import partial
from types import CoroutineType
from typing import Any, cast


def qualified_name(function: object) -> str:
    """Return the qualified name of a function, or of the class of another object that can be called."""
    while isinstance(function, partial):
        function = function.func
    name = getattr(function, "__qualname__", None)
    return name if isinstance(name, str) else type(function).__qualname__


def named_after(function: object, coroutine: Coroutine[Any, Any, Any]) -> Coroutine[Any, Any, Any]:
    """Give ``coroutine``, which runs ``function``, its name, which reports of a crash show; return the coroutine."""
    cast("CoroutineType[Any, Any, Any]", coroutine).__qualname__ = qualified_name(function)
    return coroutine


def run_plain(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Coroutine[Any, Any, Any]:
    return named_after(function, _run(function, arguments))


async def _run(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    result = function(*arguments)
    return await result if inspect.isawaitable(result) else result
