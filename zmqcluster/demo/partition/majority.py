"""Workers that run on the larger side: during a partition those on the other side stop."""

import asyncio

import zmqcluster as zc

names = zc.ClusterRegistry("names")
workers = zc.ClusterSupervisor("workers", distribution=zc.UniformQuorum(None))


class Worker(zc.GenServer):
    """The account of a donor, a game, a device: whatever must run once."""


async def main() -> None:
    await zc.Supervisor.start_link([names, workers])
    while len(workers.members()) < 3:
        await asyncio.sleep(0.1)
    await workers.start_many(Worker, {f"w{number}": () for number in range(1, 25)}, name=names.via)
    await zc.forever()
