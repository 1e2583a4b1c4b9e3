"""Event loops for tests: the loops that programs run on, async tests, and waiting for a condition."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

LoopFactory = Callable[[], asyncio.AbstractEventLoop]
TEST_S_MAX = 40.0


def on_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run an async test on a loop of its own, within a time limit, and close fixtures that have an async ``close``."""

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        async def limited() -> None:
            to_close = [each for each in fixtures.values() if inspect.iscoroutinefunction(getattr(each, "close", None))]
            try:
                async with asyncio.timeout(TEST_S_MAX):
                    await test(**fixtures)
            except TimeoutError:
                raise AssertionError(f"not within {TEST_S_MAX} s; so far: {to_close}") from None
            finally:
                for each in to_close:
                    await each.close()

        asyncio.run(limited())

    return run


async def eventually(
    predicate: Callable[[], object], within_s: float = 10.0, value: Callable[[], object] | None = None
) -> None:
    """Wait until ``predicate`` holds; a failure shows the last ``value``."""
    deadline_s = asyncio.get_running_loop().time() + within_s
    while not predicate():
        is_late = asyncio.get_running_loop().time() > deadline_s
        assert not is_late, f"not within {within_s} s: {value() if value else predicate}"
        await asyncio.sleep(0.01)
