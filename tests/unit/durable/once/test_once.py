"""Calls with an idempotency key: keys of several methods, replies of the last release, and calls that do not return."""

import asyncio

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore, saved_fields
from zmqcluster.durable.once.replies import REPLIES_MAX
from zmqcluster.durable.state.state_format import decode_state
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Change, Key

KIND = "test wallets"


class Wallet(zc.GenServer, durable=KIND):
    balance: int = 100

    def init(self) -> None:
        self.waiting = []

    @zc.call
    def debit(self, amount: int) -> int:
        self.balance -= amount
        return self.balance

    @zc.call
    def refund(self, amount: int) -> int:
        self.balance += amount
        return self.balance

    @zc.call
    def watch(self) -> zc.NoReply:
        self.waiting.append(zc.caller())
        return zc.NoReply()

    @zc.call
    async def debit_slowly(self, amount: int) -> int:
        self.balance -= amount
        zc.reply(self.waiting.pop(), self.balance)
        await asyncio.sleep(1)
        return self.balance

    @zc.call
    def debit_and_end(self, amount: int, how: str) -> None:
        self.balance -= amount
        while self.waiting:
            zc.reply(self.waiting.pop(), self.balance)
        raise ValueError("bad") if how == "crash" else zc.ProcessExit(zc.Normal())


def saved_replies(store: SlowStore) -> dict[str, object]:
    return decode_state(store.rows[Key(KIND, "x")][1].state)["zc.replies"]


@pytest.mark.parametrize("stage", [Stage.NO_ROWS, Stage.UPGRADED])
async def test_a_key_belongs_to_its_method_also_after_a_restart(store: SlowStore, stage: Stage) -> None:
    store.present_stage = stage
    for _ in range(2):
        wallet = await Wallet.start_link(name="x")
        assert [await wallet.debit.once("t1")(30), await wallet.refund.once("t1")(30)] == [70, 100]
        await zc.stop(wallet)
    assert saved_fields(store, KIND, "x") == {"balance": 100}


async def test_the_second_method_still_counts_once_when_the_first_reply_is_dropped(store: SlowStore) -> None:
    store.present_stage = Stage.NO_ROWS
    wallet = await Wallet.start_link(name="x")
    await wallet.debit.once("t1")(30)
    await wallet.refund.once("t1")(30)
    await asyncio.gather(*(wallet.debit.once(f"other {number}")(0) for number in range(REPLIES_MAX - 1)))
    assert "t1" not in saved_replies(store) and len(saved_replies(store)) == REPLIES_MAX
    assert await wallet.refund.once("t1")(30) == 100


async def test_a_reply_of_the_last_release_counts_for_any_method(store: SlowStore) -> None:
    await store.save([Change(Key(KIND, "x"), "old", 0, 1, zc.encode({"balance": 70, "zc.replies": {"t1": 70}}))])
    wallet = await Wallet.start_link(name="x")
    assert [await wallet.debit.once("t1")(30), await wallet.refund.once("t1")(30)] == [70, 70]


async def test_a_reply_in_the_middle_leaves_when_the_whole_call_is_committed(store: SlowStore) -> None:
    store.present_stage = Stage.NO_ROWS  # so that the reply is in the state
    wallet = await Wallet.start_link(name="x")
    watching, debiting = wallet.watch(), wallet.debit_slowly.once("t1")(30)
    await asyncio.sleep(0.5)
    assert not watching.done() and not store.rows
    assert await watching == 70 and saved_replies(store) == {"t1": 70}
    assert await debiting == 70


async def test_a_reply_that_shows_no_change_leaves_in_the_middle(store: SlowStore) -> None:
    wallet = await Wallet.start_link(name="x")
    watching, debiting = wallet.watch(), wallet.debit_slowly.once("t1")(0)
    assert await watching == 100 and not debiting.done()
    await debiting


@pytest.mark.parametrize("how", ["crash", "exit"])
async def test_a_call_that_ends_its_server_saves_and_shows_nothing(store: SlowStore, how: str) -> None:
    wallet = await Wallet.start(name="x")
    calls = [wallet.watch(), wallet.debit_and_end.once("t1")(30, how)]
    assert [type(each) for each in await asyncio.gather(*calls, return_exceptions=True)] == [zc.ServerExited] * 2
    assert not store.rows
