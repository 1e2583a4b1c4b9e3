"""Node with workers of a cluster supervisor. Call ``serve`` with the arguments NAME OTHER...

Do not run it with ``python -m``: the module would exist twice, as ``__main__`` and under its own name.
"""

from __future__ import annotations

import asyncio
import sys

import zmqcluster as zc
from tests.support.cookie import COOKIE
from zmqcluster.runtime.process import scheduler

NAMES, WORKERS = zc.ClusterRegistry("names"), zc.ClusterSupervisor("workers")


class Worker(zc.GenServer):
    """Returns its id."""

    worker_id = ""

    def init(self, worker_id: str) -> None:
        self.worker_id = worker_id

    @zc.call
    def whoami(self) -> str:
        return self.worker_id

    @zc.call
    async def think(self) -> str:
        await asyncio.sleep(0.005)
        return self.worker_id


class Saving(Worker):
    """Takes a moment to end."""

    def init(self, worker_id: str) -> None:
        zc.trap_exits(True)
        super().init(worker_id)

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(0.3)


class Workers(zc.Supervisor):
    children = [NAMES, WORKERS]


@zc.remote
def running() -> dict[str, zc.Pid]:
    """Return the workers in the process table of this node."""
    servers = ((pid, scheduler().server_of(pid)) for pid in scheduler().pids())
    return {server.worker_id: pid for pid, server in servers if isinstance(server, Worker) and server.worker_id}


async def main() -> None:
    await zc.Supervisor.start_link([NAMES, WORKERS])
    await zc.forever()


def serve() -> None:
    zc.run(main, name=sys.argv[1], cookie=COOKIE, topologies=[zc.Static(sys.argv[2:])], timing=zc.Timing.local())
