"""Reports of overload: counted at once, logged with a limit, and none is missing from the sums."""

import logging
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.runtime.overload import EVENT, SUBJECTS_MAX, overload_counts, report_overload
from zmqcluster.testing import Simulation


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name)
        yield simulation


@pytest.fixture
def events() -> Iterator[list[Any]]:
    events: list[Any] = []
    zc.telemetry.attach("test", EVENT, lambda _, fields: events.append(fields))
    yield events
    zc.telemetry.detach("test", EVENT)


def lines(caplog: pytest.LogCaptureFixture) -> list[Any]:
    return [record for record in caplog.records if record.name == "zmqcluster.overload"]


def flood(simulation: Simulation, reason: str, seconds: int) -> None:
    for _ in range(10 * seconds):
        report_overload(simulation.node("a").scheduler, reason, "Bank", 100)
        simulation.run_ms(100)


def test_a_flood_has_a_line_every_ten_seconds_and_one_for_its_tail(simulation, events, caplog) -> None:
    flood(simulation, "call_refused", 25)
    simulation.run_ms(60_000)
    counts = [line.zmqcluster["count"] for line in lines(caplog)]
    assert len(counts) == 4 and sum(counts) == sum(event["count"] for event in events) == 25_000
    assert len(events) <= 26 and {event["node"] for event in events} == {simulation.node("a").name}
    assert lines(caplog)[0].getMessage().startswith("Bank: 100 calls refused, too many were waiting. Call less often")
    flood(simulation, "call_refused", 1)
    assert len(lines(caplog)) == 5


def test_the_tail_is_logged_when_the_node_stops(simulation, caplog) -> None:
    flood(simulation, "call_expired", 2)
    simulation.stop("a")
    assert [line.zmqcluster["count"] for line in lines(caplog)] == [100, 1_900]


def test_no_handler_runs_within_a_report(simulation, events) -> None:
    report_overload(simulation.node("a").scheduler, "call_refused", "Bank")
    assert events == []
    simulation.run_ms(1)
    assert len(events) == 1


def test_pauses_are_a_warning_only_when_they_last(simulation, caplog) -> None:
    caplog.set_level(logging.INFO, "zmqcluster.overload")
    flood(simulation, "sender_paused", 5)
    simulation.run_ms(30_000)
    assert [line.levelname for line in lines(caplog)] == ["INFO", "INFO"]
    flood(simulation, "sender_paused", 21)
    assert [line.levelname for line in lines(caplog)][2:] == ["INFO", "INFO", "WARNING"]


def test_subjects_are_bounded_and_the_rest_is_counted_together(simulation) -> None:
    scheduler = simulation.node("a").scheduler
    for number in range(1_000):
        report_overload(scheduler, "no_receiver", f"{number} {'x' * 1_000}")
    counts = overload_counts(scheduler)
    assert len(counts) == SUBJECTS_MAX + 1 and counts[-1] == ("no_receiver", "other", 1_000 - SUBJECTS_MAX)
    assert max(len(subject) for _, subject, _ in counts) == 100


class Bank(zc.GenServer):
    @zc.cast
    def pay(self, amount: int) -> None:
        pass


def test_a_flood_of_invalid_casts_has_one_line_with_the_details_and_one_with_the_sum(simulation, caplog) -> None:
    async def cast_wrongly() -> None:
        bank: Any = await Bank.start()
        for _ in range(500):
            zc.node().scheduler.cast(bank.pid, (), "leave")

    simulation.run_on("a", cast_wrongly)
    simulation.run_ms(30_000)
    details, *sums = caplog.records
    assert "Bank dropped a cast of 'leave'" in details.getMessage()
    assert len(sums) <= 2 and sum(line.zmqcluster["count"] for line in sums) == 499
    assert overload_counts(simulation.node("a").scheduler) == [("message_invalid", "Bank", 500)]
