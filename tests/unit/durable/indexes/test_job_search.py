"""``Workers.jobs``, and the built-in index behind it."""

import asyncio
import logging

import pytest

import zmqcluster as zc
from tests.support.durable.checkouts import ERROR, KIND, PLANS, checkouts, listed, run_checkouts, start, world
from tests.support.running import run
from zmqcluster.durable.indexes import backfill, job_search
from zmqcluster.durable.indexes.catalog import change_catalog, read_catalog
from zmqcluster.durable.indexes.job_search import JobIndex
from zmqcluster.durable.indexes.maintenance import job_entries_in
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.stores.index_store import Repair
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing.simulation import Simulation

EACH = [(plan, plan) for plan in PLANS]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    world.reset()
    monkeypatch.setattr(job_search, "PAGE_ITEMS", 3)
    monkeypatch.setattr(job_search, "PAGE_HITS", 1)


@pytest.fixture
async def store(node):
    await zc.Supervisor.start_link([checkouts])
    await start(*PLANS, "done")
    return node.store


async def check_entries(store):
    await JobIndex(store, KIND).check()
    for _, saved, entries in (await store.scan_states(KIND, "", 100)).items:
        assert entries.get(JOBS, {}) == job_entries_in(saved.state)


def withdraw(store):
    return change_catalog(store, KIND, lambda catalog: catalog.for_writer({}, "a test"))


@pytest.mark.parametrize("source", ["index", "withdrawn"])
async def test_jobs_are_found_by_status_method_and_signal(store, source, monkeypatch):
    await start("two signals", "two signals", "failed", "failed", key="many")
    if source == "withdrawn":
        await withdraw(store)
    monkeypatch.setattr(store, "states" if source == "index" else "read_index", None)
    waiting, failed = [("many", "suspended")] * 2, [("many", "failed")] * 2
    assert await listed() == await listed(method="former_pay") == sorted(EACH + waiting + failed)
    assert await listed(status="failed") == [("failed", "failed"), *failed]
    assert await listed(signal="approval") == [*waiting, ("suspended", "suspended")]
    assert await listed(signal="receipt", method="pay", status="suspended") == waiting
    assert await listed(method="other") == await listed(signal="other") == await listed(status="held") == []
    [job] = [job async for _, job in checkouts.jobs(status="retrying")]
    assert (job.step, job.error_type, job.error) == ("charge", "ConnectionError", ERROR) and job.tries


async def test_jobs_are_counted_and_not_workers_or_signals(store):
    await start("two signals")
    await start(*["suspended"] * 3, "failed", "failed", key="many")
    assert [await JobIndex(store, KIND).count(each) for each in ("suspended", "failed", "waiting")] == [5, 3, 0]


async def test_a_job_that_succeeds_writes_no_entry(store, monkeypatch):
    changes, save = [], store.save
    monkeypatch.setattr(store, "save", lambda batch: changes.extend(batch) or save(batch))
    await start("done")
    assert {bool(getattr(each, "entries", None)) for each in changes if each.key.name == "done"} == {False}


async def test_entries_follow_the_jobs_and_not_a_handler_that_raises(store):
    await checkouts["suspended"].cancel_and_raise.enqueue()
    await asyncio.sleep(1)
    assert await listed() == EACH
    world.is_down = False
    async for key, job in checkouts.jobs():
        await (checkouts[key].pay.retry if job.status == "failed" else checkouts[key].pay.cancel)(job.id)
        await check_entries(store)
    await asyncio.sleep(1)
    await check_entries(store)
    assert await listed() == []


async def test_a_withdrawal_during_a_listing_misses_no_job(store):
    found = set()
    async for key, job in checkouts.jobs():
        found.add((key, job.status))
        await withdraw(store)
    assert found == set(EACH)


def test_old_jobs_are_indexed_quietly_without_the_class(monkeypatch, caplog):
    async def as_release_0_2_leaves_it():
        repairs = [Repair(name, saved.revision, {JOBS: {}}) async for name, saved in store.states(KIND)]
        await store.write_catalog(KIND, await read_catalog(store, KIND), None, repairs)
        await store.save([Change(Key(KIND, "corrupt"), "test", 0, 1, b"\xc1zc.jobs")])

    store = MemoryStore()
    run_checkouts(store, lambda: start("sleeping"))
    assert run(listed, store=store) == [("sleeping", "sleeping")]  # a script, without the workers
    run(as_release_0_2_leaves_it)
    monkeypatch.setattr(backfill, "read_attributes", None)
    with caplog.at_level(logging.INFO):
        assert run_checkouts(store) == [("sleeping", "sleeping")]
    run(lambda: check_entries(store))
    assert "index" not in caplog.text and "backfill" not in caplog.text


def test_a_client_without_a_store_asks_a_host():
    class Host(zc.Supervisor):
        children = (checkouts,)

    with Simulation(0, 1, clients=["x"]) as simulation:
        simulation.start("x")
        simulation.start("a", Host)
        simulation.run_ms(2_000)
        simulation.run_on("a", lambda: start(*PLANS))
        simulation.node("x").store = None
        assert simulation.run_on("x", listed) == EACH
        simulation.crash("a")
        with pytest.raises(zc.IndexNotReady, match="no connected node hosts"):
            simulation.run_on("x", listed)


@pytest.mark.parametrize("wanted", [{"status": "done"}, {"method": checkouts.server.pay}, {"signal": ""}])
def test_a_wrong_filter_raises_before_the_loop(wanted):
    with pytest.raises(zc.UsageError):
        checkouts.jobs(**wanted)
