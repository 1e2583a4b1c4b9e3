"""Durable workers in shards: the shards fail over, and each worker starts again when it is next called."""

import asyncio
import itertools
from contextlib import suppress

import zmqcluster as zc


class Device(zc.GenServer, durable="lab.devices"):
    readings_count: int = 0

    @zc.call
    def report(self) -> None:
        self.readings_count += 1


devices = zc.Workers(Device, shards=24)


async def report(key: str) -> None:
    with suppress(zc.ClusterError):  # a call may fail during a fault
        await devices[key].report()


async def main() -> None:
    await zc.Supervisor.start_link([devices])
    while len(devices.supervisor.members()) < 3:
        await asyncio.sleep(0.1)
    for number in itertools.cycle(range(120)):
        zc.spawn(report, f"d{number}")
        await asyncio.sleep(0.02)
