"""What mypy knows of a Bus. A line with ``# E: text`` is an error there, and no other line is.

Not run: ``test_typing.py`` gives it to mypy --strict.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, assert_type

import zmqcluster as zc


@dataclass
class Reading:
    celsius: float


def show(message: zc.Message[Reading]) -> None:
    print(message.value.celsius)


def blocking() -> None:
    with zc.Bus("factory", name="camera") as bus, bus.subscribe("sensor.>", Reading) as readings:
        for message in readings:
            assert_type(message, zc.Message[Reading])
            print(message.value.kelvin)  # E: "Reading" has no attribute "kelvin"
            print(message.subject)  # E: "Message[Reading]" has no attribute "subject"
        assert_type(bus.subscribe("any").get(timeout_s=1), zc.Message[Any])
        assert_type(bus.subscribe("batches", list[Reading]).get().value, list[Reading])
        bus.serve("length", len, concurrency=2).stop()
        assert_type(bus.subscribe(["oslo", "sensor.*"], Reading).get().value, Reading)
        bus.on(["oslo", "sensor.*"], show, Reading, latest=True, copy=False).stop()
        bus.on("sensor.*", lambda message: message.value.celsius, Reading)
        with bus.stream("scan", 10, timeout_s=None) as steps:
            assert_type(list(steps), list[Any])
        assert_type(bus.subscribers("jobs", min_count=1, timeout_s=10), list[str])
        bus.watch_programs(lambda name, is_running: name.upper()).stop()


async def asynchronous() -> None:
    async with zc.AsyncBus("factory") as bus, bus.subscribe("sensor.>", Reading, latest=True, copy=False) as readings:
        async for message in readings:
            assert_type(message.value.celsius, float)
            assert_type(message.headers, dict[str, str])
            await bus.publish("copies", message.value, headers=message.headers)
            await bus.publish("copies", message.value, headers={"attempt": 1})  # E: Dict entry 0 has
        assert_type(await readings.get(), zc.Message[Reading])
        await bus.serve("get", readings.get, cancellable=True)
        async with bus.stream("scan", 10) as steps:
            assert_type([step async for step in steps], list[Any])
        bus.publish("sensor.oslo", Reading(4.5))  # E: Value of type
        bus.unretain("sensor.oslo")
        handler = await bus.on("sensor.*", show, Reading, queue="screens")
        handler.stop()  # E: Value of type
        assert_type(await bus.subscribers("jobs"), list[str])
        await (await bus.watch_programs(lambda name, is_running: name.upper())).stop()
