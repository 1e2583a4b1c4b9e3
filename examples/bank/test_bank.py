"""Tests of the bank, in virtual time: run ``pytest`` in this folder."""

import asyncio

import pytest
from bank import DAY_S, FEE, Bank, Entry, Refused, accounts

from zmqcluster.testing import Simulation


async def open_bank() -> None:
    await Bank.start_link()
    await accounts["ada"].open(500)
    await accounts["bob"].open(0)


async def balance(name: str) -> int:
    return (await accounts[name].statement())[0]


@pytest.mark.zmqcluster
async def test_transfer_is_in_both_audit_trails() -> None:
    await open_bank()
    await accounts["ada"].transfer("bob", 120)
    await asyncio.sleep(1)
    assert await accounts["ada"].statement() == (380, [Entry(500, "deposit"), Entry(-120, "to bob")])
    assert await accounts["bob"].statement() == (120, [Entry(0, "deposit"), Entry(120, "from ada")])


@pytest.mark.zmqcluster
@pytest.mark.parametrize("amount", [501, 0, -5])
async def test_overdraft_or_senseless_amount_is_refused(amount: int) -> None:
    await open_bank()
    with pytest.raises(Refused, match="ada has 500"):
        await accounts["ada"].transfer("bob", amount)
    await asyncio.sleep(1)
    assert [await balance("ada"), await balance("bob")] == [500, 0]


@pytest.mark.zmqcluster
async def test_transfer_to_an_unknown_account_is_refunded() -> None:
    await open_bank()
    await accounts["ada"].transfer("nobody", 120)
    await asyncio.sleep(1)
    total, trail = await accounts["ada"].statement()
    assert (total, trail[1:]) == (500, [Entry(-120, "to nobody"), Entry(120, "refund")])


@pytest.mark.zmqcluster(within_s=3 * DAY_S)
async def test_fee_is_charged_daily_and_never_overdraws() -> None:
    await open_bank()
    await asyncio.sleep(2 * DAY_S + 60)
    assert [await balance("ada"), await balance("bob")] == [500 - 2 * FEE, 0]


@pytest.mark.zmqcluster(nodes=3)
@pytest.mark.parametrize("victim", ["b", "c"])
async def test_transfers_count_once_when_a_node_is_killed(cluster: Simulation, victim: str) -> None:
    for node in "bc":
        cluster.spawn(node, Bank)
    await open_bank()
    payees = [f"payee {number}" for number in range(20)]
    await asyncio.gather(*(accounts[name].open(0) for name in payees))

    await asyncio.gather(*(accounts["ada"].transfer(name, 5) for name in payees))
    cluster.crash(victim)

    await asyncio.sleep(30)
    assert [await balance(name) for name in ["ada", *payees]] == [400] + [5] * 20
