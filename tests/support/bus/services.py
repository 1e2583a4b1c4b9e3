"""A simulated cluster in which each node has the services of one Bus."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import contextmanager
from itertools import count

import zmqcluster as zc
from zmqcluster.bus.services.servers import Services
from zmqcluster.bus.services.start import serve
from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.core import HANDED_BACK, current_scheduler
from zmqcluster.testing import Simulation


async def ask(services, *arguments, timeout_s=5):
    return Decoder().decode(await services.caller.request("work", tuple(map(encode_value, arguments)), timeout_s))


def keeps_what_it_hands_back(offers):
    """A planted bug, in place of ``Offers._hand_back``: it queues a copy of each request."""
    scheduler = current_scheduler()
    _, _, instance = offers._other_instances.args
    for caller in offers._queue.clear():
        scheduler.call_internal(instance, caller.request, None, None).close()
        caller.reply(HANDED_BACK)


class Pool:
    """Servers and sequential callers of the service ``work``, whose requests are numbered."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.services = {}
        self.runs = Counter()  # by number
        self.shares = Counter()  # by node
        self.answers = {}
        self.errors = []
        self._numbers = count()

    def start(self, name):
        self.cluster.start(name, zc.forever)
        self.services[name] = self.cluster.run_on(name, lambda: Services("shop"))

    def serve(self, name, function=None, *, work_s=0.02, **options):
        async def work(number):
            self.runs[number] += 1
            self.shares[name] += 1
            await asyncio.sleep(work_s)
            return number

        return self.cluster.run_on(name, lambda: serve(self.services[name], "work", function or work, **options))

    def ask(self, name, *arguments, **options):
        return self.cluster.run_on(name, lambda: ask(self.services[name], *arguments, **options))

    def ask_at_once(self, name, values, **options):
        async def ask_all():
            requests = [ask(self.services[name], value, **options) for value in values]
            return await asyncio.gather(*requests, return_exceptions=True)

        return self.cluster.run_on(name, ask_all)

    def keep_asking(self, name, timeout_s=5):
        async def caller():
            services = Services("shop")
            for number in self._numbers:
                await self._note_answer(services, number, timeout_s)

        self.cluster.spawn(name, caller)

    def ask_in_background(self, name, requests_count, timeout_s):
        for _ in range(requests_count):
            self.cluster.spawn(name, self._note_answer, self.services[name], next(self._numbers), timeout_s)

    async def _note_answer(self, services, number, timeout_s):
        try:
            self.answers[number] = await ask(services, number, timeout_s=timeout_s)
        except zc.ClusterError as error:
            self.errors.append(error)


@contextmanager
def started(nodes="abc", seed=0, **options):
    with Simulation(seed, list(nodes), **options) as cluster:
        pool = Pool(cluster)
        for name in cluster.names:
            pool.start(name)
        cluster.run_ms(1_000)
        yield pool
