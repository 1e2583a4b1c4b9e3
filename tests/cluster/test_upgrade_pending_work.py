"""An upgrade from 0.2.0 and its rollback under load, with jobs and letters pending. See test_upgrade.py."""

from __future__ import annotations

import asyncio
import itertools
from signal import SIGKILL, SIGTERM, Signals

import pytest

import zmqcluster as zc
from tests.cluster import test_upgrade
from tests.cluster.test_upgrade import KEYS, NEW, OLD, WITHIN_S, Site, needs_release
from tests.support.payments_node import KIND, Payer

pytestmark = [pytest.mark.cluster, needs_release]

site = test_upgrade.site


async def load(site: Site, key: str, is_over: asyncio.Event) -> None:
    for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
        await site.add(key, str(number))
        await site.add(key, str(number // 2))
        await asyncio.sleep(0.3)


async def pending(site: Site) -> tuple[int, int]:
    """Count the unfinished jobs and the stored letters."""
    jobs = [job for key in KEYS for job in await site.client[key].pay.list()]
    async with site.reading() as store:
        return len(jobs), len([letter async for letter in store.letters(KIND)])


async def check_ledger(site: Site, key: str) -> None:
    read = site.client[f"ledger {key}"].read.within(WITHIN_S)
    numbers = sorted(reply for (each, _), reply in site.replies.items() if each == key)
    assert numbers == [*range(1, len(numbers) + 1)]
    assert await read("sent") == sorted(await read("delayed")) == [(number, "") for number in numbers]
    charged = sorted(await read("charged"))
    assert [number for number, _ in charged] == numbers
    assert sorted(await read("settled")) == charged  # a finished step that ran again would give another receipt
    relayed = await read("relayed")
    assert relayed == [*((number, "") for number in range(1, len(relayed))), (len(relayed), "last")]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("is_rolling", [True, False], ids=["rolling", "all at once"])
@pytest.mark.parametrize("signal", [SIGTERM, SIGKILL], ids=["graceful", "killed"])
@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_each_call_job_and_letter_takes_effect_once(site: Site, signal: Signals, is_rolling: bool) -> None:
    """The rolling deploy upgrades again after its rollback. The other one leaves the pending work to 0.2.0."""
    site.program, site.client = "payments_node", zc.Workers(Payer, supervisor=zc.ClusterSupervisor(KIND, hosts=False))
    site.open_with(OLD)
    rolling = [(python, [name]) for python in (NEW, OLD, NEW) for name in site.names]
    restarts = rolling if is_rolling else [(NEW, site.names), (OLD, site.names)]

    async def deploy() -> None:
        await site.wait_for_replies()
        for number, (python, names) in enumerate(restarts):
            assert all(await pending(site))
            await asyncio.gather(*(site.stop(name, signal) for name in names))
            assert {site.processes[name].returncode for name in names} == {0 if signal is SIGTERM else -SIGKILL}
            await asyncio.gather(*(site.restart(name, python) for name in names))
            (site.folder / f"restart {number}").touch()
            await site.wait_for_replies()
            await site.wait_for_migration()

    async def main() -> None:
        await zc.Supervisor.start_link([site.client])
        await asyncio.gather(*(site.restart(name, OLD) for name in site.names))
        is_over = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for key in KEYS:
                group.create_task(load(site, key, is_over))
            await deploy()
            is_over.set()
        assert {key async for key, _ in site.client.jobs()} == set(KEYS)
        for name in (f"restart {len(restarts)}", "over"):
            (site.folder / name).touch()
        async with asyncio.timeout(2 * WITHIN_S):  # a job that each kill has hit backs off
            while any(await pending(site)):
                await asyncio.sleep(0.2)
        assert [each async for each in site.client.jobs()] == []
        for key in KEYS:
            await check_ledger(site, key)

    site.run(main)
