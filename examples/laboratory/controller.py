"""A thermostat. It follows the panel's target and the driver's readings, and raises an alarm if the driver is gone."""

import asyncio

import zmqcluster as zc


class Controller:
    """Its methods are async, so they all run on one event loop, and need no lock."""

    def __init__(self, bus: zc.AsyncBus) -> None:
        self.bus = bus
        self.target_celsius: float | None = None

    async def start(self) -> None:
        await self.bus.watch_programs(self.on_program)
        # Only the newest reading matters. After a pause, it must not act on the old ones.
        await self.bus.on(["panel.target", "sensor.oven"], self.on_message, float, latest=True)

    async def on_message(self, message: zc.Message[float]) -> None:
        if message.topic == "panel.target":
            self.target_celsius = message.value
            print(f"the target is {message.value} °C", flush=True)
        elif self.target_celsius is not None:
            # If this raises, that is logged, and the next reading tries again.
            await self.bus.request("switch_heater", message.value < self.target_celsius, timeout_s=0.5)

    async def on_program(self, name: str, is_running: bool) -> None:
        if name == "driver":
            await self.bus.publish("alarm.driver", not is_running, retain=True)
            print("the driver is running" if is_running else "ALARM: the driver is gone", flush=True)


async def main() -> None:
    async with zc.AsyncBus("plant", name="controller") as bus:
        await Controller(bus).start()
        await bus.wait()


if __name__ == "__main__":
    asyncio.run(main())
