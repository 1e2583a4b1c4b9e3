"""An upgrade and a rollback of all nodes at once, with jobs, letters, permits and an index pending.

test_upgrade_under_load.py replaces the nodes one at a time.
"""

from __future__ import annotations

import asyncio
import itertools
import subprocess
from signal import SIGKILL, SIGTERM, Signals

import pytest

import zmqcluster as zc
from tests.cluster.upgrade import test_upgrade
from tests.cluster.upgrade.test_upgrade import KEYS, WITHIN_S, Site
from tests.support.releases import NEW, OLD, PYTHON_0_2, from_0_3_to_0_9, needs_0_2, needs_release
from tests.support.upgrade.payments_node import KIND, Payer

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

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


async def finish(site: Site, *file_names: str) -> None:
    """Let all jobs and letters end, and check that each has taken effect once."""
    for name in (*file_names, "over"):
        (site.folder / name).touch()
    async with asyncio.timeout(2 * WITHIN_S):  # a job that each kill has hit backs off
        while any(await pending(site)):
            await asyncio.sleep(0.2)
    assert [each async for each in site.client.jobs()] == []
    for key in KEYS:
        await check_ledger(site, key)


async def check_index_and_permits(site: Site) -> None:
    totals = {key: sum(each == key for each, _ in site.replies) for key in KEYS}
    for key, total in totals.items():
        assert key in [found async for found, _ in Payer.by_total.find(total)]
        assert key not in [found async for found, _ in Payer.by_total.find(total - 1)]
    async with asyncio.timeout(WITHIN_S):  # a permit is returned by a letter
        while await site.client["auditor"].count_permits.within(WITHIN_S)():
            await asyncio.sleep(0.1)


def use_payments(site: Site) -> None:
    site.program = "payments_node"
    site.client = zc.Workers(Payer, supervisor=zc.ClusterSupervisor(KIND, hosts=False))


@needs_release
@pytest.mark.parametrize(
    ("site", "signal"),
    [
        pytest.param("sqlite", SIGTERM, id="sqlite-graceful"),
        pytest.param("postgres", SIGKILL, id="postgres-killed"),
    ],
    indirect=["site"],
)
def test_each_call_job_and_letter_takes_effect_once(site: Site, signal: Signals) -> None:
    """The rollback leaves the pending work to the last release."""
    use_payments(site)
    site.open_with(OLD)
    restarts, names = (NEW, OLD), site.names

    async def deploy() -> None:
        await site.wait_for_replies()
        for number, python in enumerate(restarts):
            assert all(await pending(site))
            await asyncio.gather(*(site.stop(name, signal) for name in names))
            assert {site.processes[name].returncode for name in names} == {0 if signal is SIGTERM else -SIGKILL}
            await asyncio.gather(*(site.restart(name, python) for name in names))
            (site.folder / f"restart {number}").touch()
            await site.wait_for_replies()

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
        for key in KEYS:
            assert await site.client[key].pay.signal("approved")
        await finish(site, f"restart {len(restarts)}")
        await check_index_and_permits(site)

    site.run(main)


def leave_jobs(site: Site, python: str) -> None:
    use_payments(site)
    command = [python, "-c", "from tests.support.upgrade.payments_node import fill; fill()", site.store, KEYS]
    subprocess.run(command, cwd=site.folder, check=True, timeout=WITHIN_S)


async def resume_jobs(site: Site) -> None:
    await zc.Supervisor.start_link([site.client])
    await site.restart(site.names[0], NEW)
    assert all(await pending(site))
    for key in KEYS:
        await site.add(key, "first")
        await site.add(key, "second")


@needs_0_2
@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_jobs_and_letters_that_0_2_has_left_take_effect_once(site: Site) -> None:
    (site.folder / "program of 0.2").touch()
    leave_jobs(site, PYTHON_0_2)

    async def main() -> None:
        await resume_jobs(site)
        await finish(site, "restart 0")

    site.run(main)


@from_0_3_to_0_9
@pytest.mark.parametrize("site", ["sqlite", "postgres"], indirect=True)
def test_jobs_letters_and_permits_of_an_earlier_release_take_effect_once(site: Site, python: str) -> None:
    leave_jobs(site, python)

    async def main() -> None:
        await resume_jobs(site)
        for key in KEYS:
            assert await site.client[key].pay.signal("approved")
        await finish(site, "restart 0")
        await check_index_and_permits(site)

    site.run(main)
