"""``Stream``: what a reader iterates over. It is no generator, which ``break`` would leave to a finalizer task."""

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from zmqcluster.errors import UsageError
from zmqcluster.otp.streams.reading import Reading


class Stream[T](AsyncIterator[T]):
    """An async iterator over the items of one call of a ``@stream`` method.

    The generator is stopped when this object is closed or no longer referenced, when a read is cancelled or times out,
    and when the task or process that reads it fails.
    """

    __slots__ = ("_reading",)

    def __init__(self, reading: Reading) -> None:
        self._reading = reading  # does not refer to this object, so ``break`` frees it

    async def __anext__(self) -> T:
        """Return the next item. Raises as a call does, also after the first item."""
        item: T = await self._reading.next()
        return item

    def _take_arrived(self) -> list[T]:
        """Return the next items that need no wait, for a reader that passes them all on."""
        return self._reading.take_arrived()

    async def aclose(self) -> None:
        """Stop the stream's generator, and wait for its cleanup if its node is reachable."""
        await self._reading.aclose()

    def __del__(self) -> None:
        self._reading.close_soon()

    def __repr__(self) -> str:
        return f"<Stream {self._reading.name}>"

    if not TYPE_CHECKING:  # type checkers reject these without them

        def __await__(self):
            call = f"server.{self._reading.name}(...)"
            raise UsageError(
                f"{self._reading.name} is a stream: write `async for item in {call}`, "
                f"or `[item async for item in {call}]`. It has not run"
            )

        __iter__ = __await__
