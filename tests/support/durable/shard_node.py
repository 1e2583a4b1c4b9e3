"""Node with workers in shards. Call ``serve`` with the arguments STORE NAME OTHER..."""

from __future__ import annotations

import sys
from dataclasses import replace

import zmqcluster as zc
from tests.support.cookie import COOKIE
from zmqcluster.durable.workers.directory import directory_of

KIND = "test shards of processes"
TIMING = replace(zc.Timing.lan(), round_trip_ms=100)  # shards move eight of these after a join


class Tally(zc.GenServer, durable=KIND):
    count: int = 0

    @zc.call
    def add(self) -> int:
        self.count += 1
        return self.count


tallies = zc.Workers(Tally, shards=32)


@zc.remote
def workers_count() -> int:
    return directory_of(KIND).workers_count


async def main() -> None:
    await zc.Supervisor.start_link([tallies])
    await zc.forever()


def serve() -> None:
    store, name, *others = sys.argv[1:]
    zc.run(main, name=name, cookie=COOKIE, topologies=[zc.Static(others)], store=store, timing=TIMING)
