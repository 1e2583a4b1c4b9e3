"""The measured loops of a program with a Bus."""

from collections.abc import Callable, Iterable
from typing import Any

lazy from zmqcluster.bus.asynchronous import AsyncBus
lazy from zmqcluster.bus.blocking import Bus

FEED = "feed"
SERVICE = "echo"


def publish(bus: Bus, bursts: Iterable[list[Any]]) -> None:
    for burst in bursts:
        for value in burst:
            bus.publish(FEED, value)


def subscribe(bus: Bus, take: Callable[[Any], None], on_ready: Callable[[], None], **arguments: Any) -> None:
    with bus.subscribe(**arguments) as messages:
        on_ready()
        for message in messages:
            take(message.value)


def serve(bus: Bus, function: Callable[..., object], on_ready: Callable[[], None]) -> None:
    bus.serve(SERVICE, function)
    on_ready()
    bus.wait()


async def serve_async(bus: AsyncBus, function: Callable[..., object], on_ready: Callable[[], None]) -> None:
    await bus.serve(SERVICE, function)
    on_ready()
    await bus.wait()


def read_stream(bus: Bus, read: Callable[[Iterable[Any]], object], value: object) -> object:
    with bus.stream(SERVICE, value) as items:
        return read(items)
