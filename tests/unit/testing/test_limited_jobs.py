"""The tools for tests, with a Limit among the children."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation, check_faults, check_jobs

slots = zc.Limit("checked-slots", running=1)


class Export(zc.GenServer, durable="checked exports"):
    @zc.job(limit=slots)
    async def export(export, pause_s):
        await (zc.wait("go") if pause_s is None else zc.sleep("pause", pause_s))
        return await zc.step("write", asyncio.sleep, 0.1, "done")


exports = zc.Workers(Export)


class Limits(zc.Supervisor):
    children = (slots,)


async def export_twice(pause_s=0):
    ids = {key: await exports[key].export.start(pause_s) for key in "ab"}
    return [await exports[key].export.result(job_id) for key, job_id in ids.items()]


async def is_free():
    return (await slots.status()).holders == 0


def test_check_jobs_does_not_compare_the_limit():
    assert check_jobs(export_twice, exports, slots) == ["done"] * 2


def test_check_faults_shows_only_the_states_of_the_program():
    def always(states):
        assert not any("slots" in kind for kind in states)

    check_faults(export_twice, Limits, exports, invariant=is_free, always=always, seeds=3, kill_at_commits=False)


@pytest.mark.parametrize(("pause_s", "rate"), [(3000, None), (0, (1, 3000))])
def test_a_long_wait_for_a_permit_is_skipped(pause_s, rate):
    async def scenario():
        await slots.set(rate=rate)
        await export_twice(pause_s)

    check_faults(scenario, slots, exports, invariant=is_free, seeds=[-9], kill_at_commits=False)


def test_a_holder_that_waits_for_a_signal_lets_the_run_end():
    check_jobs(lambda: exports["a"].export.start(None), slots, exports)


def test_a_job_behind_a_paused_limit_is_named():
    async def scenario():
        await slots.set(running=0)
        await exports["a"].export.start(0)

    with pytest.raises(AssertionError, match="waits for the limit 'checked-slots'"):
        check_jobs(scenario, slots, exports, within_s=20)


def test_a_client_of_a_simulation_reaches_the_limit():
    async def main():
        parts = [slots, exports]
        await zc.Supervisor.start_link([each.client_spec() for each in parts] if zc.node().is_client() else parts)
        await asyncio.Event().wait()

    with Simulation(0, 2, clients=["web"]) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(1000)
        assert simulation.run_on("web", export_twice) == ["done"] * 2
        simulation.run_ms(1000)
        assert simulation.run_on("web", is_free)
