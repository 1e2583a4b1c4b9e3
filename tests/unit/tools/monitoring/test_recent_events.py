"""Recent events: what happened on a node, as sentences, before somebody looked."""

from collections.abc import Iterator

import pytest

import zmqcluster as zc
from zmqcluster.core import encode
from zmqcluster.runtime.overload import report_overload
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.recent_events import EVENTS_MAX, RecentEvents
from zmqcluster.tools.monitoring.top import summary

donors = zc.ClusterSupervisor("donors")


class Donor(zc.GenServer):
    def init(self) -> None:
        self.total = 0

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return 100 // amount


async def node() -> None:
    await inspect.serve()
    await zc.Supervisor.start_link([donors])
    await zc.forever()


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError

    __repr__ = __str__


def told(simulation: Simulation, name: str) -> list[str]:
    return [f"{event.about} {event.text}" for event in simulation.at(name, inspect.report).events]


@pytest.fixture
def events() -> Iterator[RecentEvents]:
    events = RecentEvents("a@127.0.0.1")
    events.attach()
    yield events
    events.detach()


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, node)
        yield simulation


def test_events_are_kept_before_anybody_asks() -> None:
    async def crash_a_donor() -> None:
        donor = await donors.ensure("aisha", Donor)
        with pytest.raises(zc.ServerExited):
            await zc.call(donor, "unknown")

    with Simulation(seed=1, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name, node)
        simulation.run_ms(1_000)
        simulation.run_on("a", crash_a_donor)
        host = next(name for name in simulation.names if simulation.at(name, inspect.report).children["donors"])
        assert any(text.startswith("Donor aisha crashed: ") for text in told(simulation, host))
        simulation.crash(host)
        simulation.run_ms(2_000)
        other = next(name for name in simulation.names if name != host)
        down = simulation.full_name(host)
        assert f"{down} went down: its process ended, or the connection broke" in told(simulation, other)
        texts = [text for name in simulation.names if name != host for text in told(simulation, name)]
        assert any(f"donors starts one worker of {down} on " in text for text in texts)


def test_only_the_last_events_are_kept_and_those_that_are_new_are_returned(events: RecentEvents) -> None:
    for number in range(EVENTS_MAX + 10):
        zc.telemetry.emit("zmqcluster.node.up", node="a@127.0.0.1", peer=f"{number}@127.0.0.1")
    zc.telemetry.emit("zmqcluster.node.up", node="b@127.0.0.1", peer="of another node in this program")
    assert len(events.since(0)) == EVENTS_MAX
    assert [event.about for event in events.since(EVENTS_MAX + 9)] == [f"{EVENTS_MAX + 9}@127.0.0.1"]
    events.detach()
    zc.telemetry.emit("zmqcluster.node.up", node="a@127.0.0.1", peer="after the end")
    assert not events.since(EVENTS_MAX + 10)


def test_whatever_a_program_raises_the_events_can_be_sent_and_stay_small(events: RecentEvents) -> None:
    fields = {"node": "a@127.0.0.1", "server": "Reader", "names": [], "child": None}
    for reason in (zc.Crashed("OSError", "no file \udc80", ""), "x" * 1_000_000, Unprintable()):
        zc.telemetry.emit("zmqcluster.gen_server.terminated", **fields, reason=reason)
    zc.telemetry.emit("zmqcluster.gen_server.terminated", node="a@127.0.0.1")  # without its fields
    assert [event.text[:40] for event in events.since(0)] == [
        r"crashed: OSError: no file \udc80",
        "crashed: '" + "x" * 30,
        "(cannot be formatted: RuntimeError)",
        "(cannot be formatted: KeyError)",
    ]
    assert len(encode(events.since(0))) < 10_000


def test_a_mailbox_that_stays_full_pushes_no_other_event_out(events: RecentEvents) -> None:
    for _ in range(EVENTS_MAX):
        zc.telemetry.emit("zmqcluster.mailbox.full", pid="<a@127.0.0.1 7.1>", bound=10)
    assert len(events.since(0)) == 1


def test_an_inspector_that_has_failed_starts_again_and_still_knows_what_happened(simulation: Simulation) -> None:
    async def end_inspector() -> None:
        await zc.stop((inspect.NAME, simulation.full_name("a")), "an unexpected reason")

    async def ask() -> list[str]:
        return [event.kind for event in (await inspect.at(simulation.full_name("a")).report()).events]

    simulation.run_ms(1_000)
    for _ in range(2):
        simulation.run_on("b", end_inspector)
        simulation.run_ms(100)
    assert simulation.run_on("b", ask) == ["node.up", "gen_server.terminated", "gen_server.terminated"]


def test_a_lasting_overload_is_one_event_of_its_node_and_a_line_of_top(simulation: Simulation) -> None:
    for _ in range(5):
        report_overload(simulation.node("a").scheduler, "call_refused", "Donor", 300)
        report_overload(simulation.node("a").scheduler, "sender_paused", "Donor")
        simulation.run_ms(1_000)
    simulation.run_ms(1_000)
    events = [[each for each in told(simulation, name) if "Donor" in each] for name in "ab"]
    assert events == [["Donor had 1,500 calls refused, too many were waiting"], []]
    overload = simulation.run_on("b", lambda: inspect.overload_at(simulation.node("a").name))
    lines = list(summary(simulation.at("a", inspect.node), (), overload))
    assert lines[1] == "overload since startup: 1500 call_refused (Donor), 5 sender_paused (Donor)"
