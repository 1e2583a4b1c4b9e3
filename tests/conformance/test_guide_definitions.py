"""The classes and functions that a guide defines without running them do what the guide says."""

import asyncio
from pathlib import Path
from types import ModuleType

import pytest

import zmqcluster as zc
from tests.conformance.test_docs import ROOT, run_page
from zmqcluster.testing import Simulation


@pytest.fixture(autouse=True)
def own_run_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))


def load_guide(stem: str) -> ModuleType:
    page = f"servers/{stem}.md"
    return run_page(page, (ROOT / "docs" / page).read_text(encoding="utf-8"))


def start_on_all_nodes(simulation: Simulation, child: zc.Child) -> None:
    async def node() -> None:
        await zc.Supervisor.start_link([child])
        await zc.forever()

    for name in simulation.names:
        simulation.start(name, node)
    simulation.run_ms(1_000)


def test_page_cache_drops_an_edited_page_and_all_after_a_lag() -> None:
    guide = load_guide("pubsub")

    async def main() -> None:
        await zc.Supervisor.start_link([guide.events])
        cache = await guide.PageCache.start_link()
        await zc.sys.replace_state(cache, lambda state: {"pages": {"/a": "A", "/b": "B"}})
        guide.events.broadcast("edited", "/a")
        await asyncio.sleep(1)  # zc.sys overtakes the mailbox
        assert await zc.sys.get_state(cache) == {"pages": {"/b": "B"}}
        zc.send(cache.pid, zc.Lagged("pubsub", "events", "edited", 1))
        await asyncio.sleep(1)
        assert await zc.sys.get_state(cache) == {"pages": {}}

    with Simulation(seed=1, nodes=1) as simulation:
        simulation.start("a")
        simulation.run_on("a", main)


def test_patient_supervisor_doubles_the_delay_of_each_restart() -> None:
    guide = load_guide("supervisor")

    async def main() -> None:
        patient = await guide.Patient.start_link()
        for delay_s in (0.1, 0.2, 0.4, 0.8):  # one more than the default of max_restarts
            (child,) = await patient.which_children()
            zc.exit(child.pid, zc.Kill())
            await asyncio.sleep(delay_s - 0.01)
            assert [each.state for each in await patient.which_children()] == ["restarting"]
            await asyncio.sleep(0.02)
            assert [each.state for each in await patient.which_children()] == ["running"]

    with Simulation(seed=1, nodes=1) as simulation:
        simulation.start("a")
        simulation.run_on("a", main)


def test_watcher_of_a_group_sees_a_node_leave_and_return(capsys: pytest.CaptureFixture[str]) -> None:
    guide = load_guide("pubsub")

    async def member() -> None:
        guide.processors.join("US-East")
        await zc.forever()

    with Simulation(seed=1, nodes=2) as simulation:
        start_on_all_nodes(simulation, guide.processors)
        simulation.spawn("a", guide.watcher)
        simulation.spawn("b", member)
        simulation.run_ms(1_000)
        simulation.cut("a", "b")
        simulation.run_ms(5_000)
        simulation.heal()
        simulation.run_ms(5_000)
        events = [" ".join(line.split()[-3:]) for line in capsys.readouterr().out.splitlines()]
    assert events == ["joined US-East join", "left US-East scope_down", "joined US-East scope_up"]


def test_greatest_value_wins_against_the_earlier_registration() -> None:
    pytest.importorskip("aiohttp")  # the page also makes an Etcd
    chosen = load_guide("cluster-registry").chosen

    async def hold(value: int) -> None:
        await chosen.register("DON-7", value=value)
        await zc.forever()

    with Simulation(seed=1, nodes=2) as simulation:
        start_on_all_nodes(simulation, chosen)
        simulation.cut("a", "b")
        for name, value in (("a", 10), ("b", 25)):
            simulation.run_ms(3_000)
            simulation.spawn(name, hold, value)
        simulation.run_ms(100)
        assert [simulation.at(name, lambda: chosen.lookup("DON-7")[1]) for name in "ab"] == [10, 25]
        simulation.heal()
        simulation.run_ms(5_000)
        assert [simulation.at(name, lambda: chosen.lookup("DON-7")[1]) for name in "ab"] == [25, 25]
