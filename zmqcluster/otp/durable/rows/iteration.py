"""Base class of the iterators of Log and Table. They are no generators, which ``break`` leaves to a finalizer task."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, TypeVar

from zmqcluster.errors import UsageError

__all__ = ["Iteration"]

T = TypeVar("T")


class Iteration(AsyncIterator[T]):
    """Explains itself to a plain ``for`` and to ``await``."""

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __iter__(self):
            raise UsageError("rows are read from the store, page by page: write `async for`, or `[x async for x in …]`")

        __await__ = __bool__ = __iter__
