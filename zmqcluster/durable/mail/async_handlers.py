"""The coroutines of an inbox. They are not compiled, because a server awaits only Python's own type of coroutine."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from types import CoroutineType
from typing import Any

from zmqcluster.durable.state.agenda import Agenda
from zmqcluster.errors import Refusal

__all__ = ["await_each", "finish_later"]


async def finish_later(agenda: Agenda, server: Any, handler: Awaitable[Any], finish: Callable[[Any], Any]) -> Any:
    """Await the handler of a letter, and pass its result or its refusal to ``finish``."""
    try:
        result = await agenda.watch(server, handler)
    except Refusal as refusal:
        result = refusal
    return finish(result)


async def await_each(results: Iterator[Any]) -> None:
    """Await those results of handlers that are coroutines, each before the next handler is called."""
    for result in results:
        if isinstance(result, CoroutineType):
            await result
