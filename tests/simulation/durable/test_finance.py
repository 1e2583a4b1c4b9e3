"""The finance application on simulated nodes."""

import asyncio
from collections.abc import Iterator
from decimal import Decimal

import pytest

import zmqcluster as zc
from zmqcluster.demo.finance import (
    DONORS,
    FUNDS,
    NO_REGION,
    Donation,
    FinanceWithFunds,
    all_totals,
    fund_totals,
    process_and_fund,
)
from zmqcluster.testing import Simulation

Alerts = list[tuple[str, str]]


@pytest.fixture
def alerts() -> Alerts:
    return []


@pytest.fixture
def cluster(alerts: Alerts) -> Iterator[Simulation]:
    async def node() -> None:
        here = zc.node().name
        await FinanceWithFunds.start(lambda node, reason: alerts.append((here, node)))
        await zc.forever()

    with Simulation(seed=11, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name, node)
        simulation.run_ms(1_000)
        yield simulation


def give(cluster: Simulation, place: str, number: int) -> int:
    """Let aisha give 100 AED; return the number of the receipt."""
    donation = Donation(f"DON-{number}", "aisha", "Gulf", Decimal("100.00"), "AED")
    return cluster.run_on(place, lambda: process_and_fund(donation))


def place_of_worker(cluster: Simulation) -> str:
    pid = cluster.at(cluster.running[0], lambda: DONORS.names.whereis("aisha"))
    assert pid is not None
    return pid.node.partition("@")[0]


def test_donations_of_a_donor_on_all_nodes_then_one_worker_numbers_their_receipts(cluster: Simulation) -> None:
    assert [give(cluster, place, number) for number, place in enumerate(cluster.names)] == [1, 2, 3]
    assert cluster.at("a", DONORS.supervisor.count) == 1


def test_node_of_the_worker_crashes_then_its_total_continues_and_the_others_alert(
    cluster: Simulation, alerts: Alerts
) -> None:
    give(cluster, "a", 1)
    lost = place_of_worker(cluster)
    name = cluster.full_name(lost)
    cluster.crash(lost)
    caller = cluster.running[0]
    assert [give(cluster, caller, 2), give(cluster, caller, 2), give(cluster, caller, 1)] == [
        2,
        2,
        1,
    ]  # each counts once
    assert cluster.run_on(caller, all_totals) == {"AED": Decimal("200.00")}
    cluster.run_ms(5_000)
    assert cluster.run_on(caller, fund_totals) == {"Gulf": {"AED": Decimal("200.00")}}
    assert sorted(alerts) == [(cluster.full_name(place), name) for place in cluster.running]


def test_fund_is_far_behind_then_donors_wait_and_each_donation_counts_once(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zmqcluster.durable.workers.waker.INBOX_MAX", 5)

    async def donate(donor: str) -> list[int]:
        return [await process_and_fund(Donation(str(n), donor, "", Decimal(1), "AED")) for n in range(10)]

    async def donate_while_the_fund_is_suspended() -> list[list[int]]:
        await FUNDS.start(NO_REGION)
        fund = FUNDS.names.via(NO_REGION)
        await zc.sys.suspend(fund)
        donors = asyncio.gather(*(donate(f"donor {number}") for number in range(10)))
        await asyncio.sleep(3)
        assert not donors.done()
        await zc.sys.resume(fund)
        return await donors

    assert cluster.run_on("a", donate_while_the_fund_is_suspended, 60_000) == [list(range(1, 11))] * 10
    cluster.run_ms(1_000)
    assert cluster.run_on("a", fund_totals) == {NO_REGION: {"AED": Decimal(100)}}


def test_region_of_any_length_has_a_fund(cluster: Simulation) -> None:
    donation = Donation("DON-1", "aisha", "🌍" * 5_000, Decimal(1), "AED")
    assert cluster.run_on("a", lambda: process_and_fund(donation)) == 1
    cluster.run_ms(1_000)
    assert cluster.run_on("a", fund_totals) == {donation.fund: {"AED": Decimal(1)}}


def test_node_leaves_in_order_then_nobody_is_alerted(cluster: Simulation, alerts: Alerts) -> None:
    cluster.stop("b")
    cluster.run_ms(5_000)
    assert alerts == []


def test_node_is_cut_off_then_both_sides_continue_and_no_donation_is_lost(cluster: Simulation) -> None:
    assert give(cluster, "c", 1) == 1
    cluster.cut({"c"}, {"a", "b"})
    cluster.run_ms(5_000)
    assert [give(cluster, "c", 2), give(cluster, "a", 3), give(cluster, "c", 4)] == [2, 3, 4]  # both reach the store
    cluster.heal()
    cluster.run_ms(10_000)
    assert [give(cluster, "a", 4), give(cluster, "b", 5)] == [4, 5]
    assert cluster.run_on("a", all_totals) == {"AED": Decimal("500.00")}
    cluster.run_ms(1_000)
    assert cluster.run_on("a", fund_totals) == {"Gulf": {"AED": Decimal("500.00")}}
