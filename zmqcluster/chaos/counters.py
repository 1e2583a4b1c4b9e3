"""Default program of a chaos run: workers that count, and a load that starts, calls and terminates them.

A load is an async function that is called in a loop, concurrently, on every node. It records each change in the
journal: ``journal.begin`` before the request, ``journal.done`` after the reply.
"""

import asyncio
from random import SystemRandom
from typing import Protocol

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.core import call
from zmqcluster.errors import ClusterError
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor

NAMES = ClusterRegistry("chaos.names")
WORKERS = ClusterSupervisor("chaos.workers")
WORKERS_COUNT = 50  # of each caller
TERMINATE_SHARE = 0.1
RETRY_S = 0.02

random = SystemRandom()


class Journal(Protocol):
    """The record of one caller's changes. ``caller`` is a unique name, also after a restart of its node."""

    caller: str

    def begin(self, child: str) -> None:
        """Record that a change begins: until ``done``, it is unknown whether ``child`` runs."""

    def done(self, child: str, *, runs: bool) -> None:
        """Record the acknowledged result: whether ``child`` runs."""


class Counter(GenServer):
    def init(self) -> None:
        self.count = 0

    @call
    def add(self, number: int) -> int:
        self.count += number
        return self.count


class Counters(Supervisor):
    children = [NAMES, WORKERS]


async def terminate(child: str) -> None:
    """Retry until it succeeds: a failed request may still terminate the worker, even after a later ``ensure``."""
    while True:
        try:
            await WORKERS.terminate(child)
            return
        except ClusterError:
            await asyncio.sleep(RETRY_S)


async def load(journal: Journal) -> None:
    """Start and call one worker, or terminate it."""
    child = f"{journal.caller}-{random.randrange(WORKERS_COUNT)}"
    journal.begin(child)
    if random.random() < TERMINATE_SHARE:
        await terminate(child)
        journal.done(child, runs=False)
        return
    counter = await WORKERS.ensure(child, Counter, name=NAMES.via(child))
    journal.done(child, runs=True)
    await counter.add(1)
