"""The search for overdue work, when more states are due than one survey reads."""

import asyncio

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.core import current_scheduler
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.tools.monitoring.workers import surveys
from zmqcluster.tools.monitoring.workers.surveys import surveys_of

KIND = "overdue pollers"


class Poller(zc.GenServer, durable=KIND):
    @zc.call
    def begin(self):
        zc.set_alarm("poll", 1)

    @zc.job
    async def export(poller):
        await zc.step("work", asyncio.sleep, 3_600)

    def handle_info(self, message):
        raise ValueError("the partner is down")


def test_busy_workers_do_not_hide_an_alarm_that_keeps_failing(monkeypatch):
    monkeypatch.setattr(surveys, "STATES_MAX", 4)
    pollers = zc.Workers(Poller)

    async def main():
        await zc.Supervisor.start([pollers])
        for key in "abcdefgh":
            await pollers[key].export.start()
        await pollers["stuck"].begin()
        await asyncio.sleep(100)
        surveys = surveys_of(current_scheduler(), KIND)
        counts = []
        for _ in range(10):
            await surveys.refresh(1)
            counts.append(surveys.last.counts["overdue"])
            await asyncio.sleep(3)
        return counts

    assert run(main, store=MemoryStore())[4:] == [1] * 6
