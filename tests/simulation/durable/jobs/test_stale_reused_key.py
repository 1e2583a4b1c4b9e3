"""A stale attempt may make the first call of a step after a later attempt has made it."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, node_of
from zmqcluster.testing import Simulation
from zmqcluster.testing.simulated_network import short_name

pytestmark = both_layouts

EVENTS = []


class Ledger(zc.GenServer, durable="ledgers of stale attempts"):
    stamps: list[int] = []

    @zc.call
    def book(self, stamp):
        self.stamps.append(stamp)
        return self.stamps

    @zc.job
    async def settle(ledger, is_worker):
        return await zc.step("book", book, is_worker)


class Server(Ledger, durable="servers of stale attempts"):
    pass


ledgers = zc.Workers(Ledger)


async def book(is_worker):
    attempt = zc.current_job().attempt
    if attempt == 1:
        while not EVENTS:
            await asyncio.sleep(0.01)
    payee = ledgers["payee"] if is_worker else await Server.start(name="payee")
    try:
        return await payee.book.once("invoice")(attempt)
    except zc.KeyReused:
        EVENTS.append("compensated")
    finally:
        EVENTS.append(attempt)


async def main():
    await zc.Supervisor.start_link([ledgers])
    await zc.forever()


@pytest.mark.parametrize("is_worker", [True, False], ids=["worker", "server"])
def test_stale_attempt_does_not_get_the_error_for_the_call_of_its_successor(is_worker):
    EVENTS.clear()
    with Simulation(seed=1, nodes=2) as cluster:
        for name in cluster.names:
            cluster.start(name, main)
        cluster.run_ms(5_000)
        job_id = cluster.run_on("a", lambda: ledgers["payer"].settle.start(is_worker))
        stale = short_name(cluster.at("a", lambda: node_of(ledgers, "payer")))
        [other] = set(cluster.names) - {stale}
        cluster.cut({stale}, {other})
        assert cluster.run_on(other, lambda: ledgers["payer"].settle.result(job_id), within_ms=60_000) == [2]
        cluster.run_ms(30_000)
    assert EVENTS == [2, 1]
