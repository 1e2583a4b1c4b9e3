"""What mypy knows of streams. A line with ``# E: text`` is an error there, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import assert_type

import zmqcluster as zc


class Model(zc.GenServer, durable="typed models"):
    count: int = 0

    @zc.stream
    async def words(self, text: str) -> AsyncIterator[str]:
        yield text

    @zc.stream(raises=KeyError)
    async def numbers(self) -> AsyncGenerator[int]:
        yield self.count


async def right(model: Model, models: zc.Workers[Model]) -> None:
    assert_type([word async for word in model.words("hi")], list[str])
    assert_type(models["a"].numbers.within(1.0)(), zc.Stream[int])
    async with aclosing(model.numbers()) as numbers:
        assert_type(await anext(numbers), int)


async def wrong(model: Model) -> None:
    model.words(1)  # E: Argument 1 to "__call__" of "BoundStream" has incompatible type "int"
    await model.words("hi")  # E: Incompatible types in "await"
