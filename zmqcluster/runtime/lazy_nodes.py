"""The nodes of this OS process that start at their first use: each ``zc.Background`` and ``zc.client``.

They list themselves here, so that code outside of any node, such as a web view that enqueues a message, can find one.
"""

from asyncio import AbstractEventLoop
from collections.abc import Collection
from typing import Protocol


class LazyNode(Protocol):
    """A ``Background``, which is in a higher layer."""

    def _client_kinds(self) -> Collection[str] | None: ...
    def _running_loop(self) -> AbstractEventLoop | None: ...
    def _stop_for_django_test(self) -> None: ...
    def _loop_of_test(self) -> AbstractEventLoop | None: ...
    def _loop(self) -> AbstractEventLoop: ...
    async def _loop_soon(self) -> AbstractEventLoop: ...


LAZY_NODES: list[LazyNode] = []
