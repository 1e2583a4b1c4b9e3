"""Coroutines that await what cannot be awaited."""

import asyncio
from typing import Any

from tests.support.native.scheduler_network import SchedulerNetwork


def test_future_that_raises_when_awaited_then_the_coroutine_gets_the_error(network: SchedulerNetwork) -> None:
    class Unawaitable(asyncio.Future[None]):
        def add_done_callback(self, *_: Any, **__: Any) -> None:
            raise ValueError("odd")

    caught: list[BaseException] = []

    async def wait() -> None:
        try:
            await Unawaitable(loop=network.loop)
        except ValueError as error:
            caught.append(error)

    network["a"].spawn(wait())
    network.turn()
    assert [str(error) for error in caught] == ["odd"]


def test_process_awaits_itself_then_runtime_error(network: SchedulerNetwork) -> None:
    caught: list[str] = []

    async def waits() -> None:
        itself: Any = asyncio.current_task()
        try:
            await itself
        except RuntimeError as error:
            caught.append(str(error))

    network["a"].spawn(waits())
    network.turn()
    assert "cannot await itself" in caught[0]
