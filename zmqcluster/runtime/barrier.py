"""``Barrier``: waits until each peer has answered a request.

A connection keeps the order of a sender. So a peer that has answered has handled what that sender sent before, and what
the peer sent before its answer has arrived.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Self

from zmqcluster.core import Scheduler
from zmqcluster.errors import ClusterError, NoConnectionError, NoProcessError, ServerExited
from zmqcluster.exits import is_expected
from zmqcluster.support.node_local import NodeKey

# By the name of each replica of this node: waits until it and the replica of a peer have each other's entries.
CATCH_UPS: NodeKey[dict[str, Callable[[str], Awaitable[None]]]] = NodeKey("runtime.catch_ups")


class Barrier:
    """The ``requests`` to some peers, which are awaited together until the end of a ``with`` block.

    Attributes:
        answers: by peer, those that have arrived.
        missing: the peers that have not answered. One that is gone, or does not run the server, is not among them.
    """

    def __init__(self, requests: Mapping[str, Awaitable[Any]]) -> None:
        self.answers: dict[str, Any] = {}
        self.missing = set(requests)
        self._tasks = [asyncio.create_task(self._ask(peer, request)) for peer, request in requests.items()]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()

    async def wait(self, limit_s: float) -> None:
        """Return when all requests have ended, or after ``limit_s``. It may be called again."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=limit_s)

    async def _ask(self, peer: str, request: Awaitable[Any]) -> None:
        try:
            self.answers[peer] = await request
        except (NoProcessError, NoConnectionError):
            pass
        except ServerExited as error:
            if not is_expected(error.reason):
                return
        except ClusterError:
            return
        self.missing.remove(peer)


async def catch_up(scheduler: Scheduler, peers: Iterable[str], limit_s: float) -> None:
    """Wait until the groups, presences and registries of this node and of ``peers`` know each other's entries."""
    catch_ups = list(scheduler.node_local.get(CATCH_UPS, {}).values())

    async def catch_up_with(peer: str) -> None:
        await asyncio.gather(*(each(peer) for each in catch_ups))

    if catch_ups and limit_s > 0:
        with Barrier({peer: catch_up_with(peer) for peer in peers}) as barrier:
            await barrier.wait(limit_s)
