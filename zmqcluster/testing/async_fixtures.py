"""Async pytest fixtures as processes, which start before the test and end after it.

    start_fixture ──> the fixture's process ──yield value──> the test runs ──> end_fixtures ──> the code after the yield

As for the process of the test: linked processes end with the fixture, and an exit signal that ends it fails the test.
"""

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

from zmqcluster.errors import ProcessExit
from zmqcluster.exits import Shutdown
from zmqcluster.runtime.process import exit


class AsyncFixture:
    """One fixture. Its futures are set by ``run``, or by ``fail`` if an exit signal ends the process.

    ``value`` is what it yields or returns, ``is_over`` tells it to continue after the yield, ``outcome`` is its result.
    """

    def __init__(self, name: str, function: Callable[[], Any], loop: asyncio.AbstractEventLoop) -> None:
        self.name = name
        self._function = function
        self.value: asyncio.Future[Any] = loop.create_future()
        self.is_over: asyncio.Future[None] = loop.create_future()
        self.outcome: asyncio.Future[None] = loop.create_future()

    async def run(self) -> None:
        """Run the fixture; this is the main function of its process."""
        try:
            result = self._function()
            self.value.set_result(await (anext(result) if inspect.isasyncgen(result) else result))
            await self.is_over
            if inspect.isasyncgen(result) and await anext(result, self) is not self:
                raise RuntimeError(f"the fixture {self.name} yields more than once")
        except ProcessExit:
            raise
        except BaseException as error:
            self.fail(error)
        else:
            self.outcome.set_result(None)
        exit(Shutdown("the fixture has ended"))

    def fail(self, error: BaseException) -> None:
        """Raise ``error`` in the set-up of the fixture, or in its teardown if the test has started."""
        for future in (self.value, self.outcome):
            if not future.done():
                future.set_exception(error)
                break
