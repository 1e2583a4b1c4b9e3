"""Another program, which this node does not know, runs the same workers on its store."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.stores.store import Change, Key

pytestmark = both_layouts

KEY = Key("second program.accounts", "ada")
regions = zc.Groups("regions")


class Account(zc.GenServer, durable=KEY.kind):
    balance: int = 0

    def init(self) -> None:
        regions.join("eu")

    @zc.call
    def deposit(self, amount: int) -> None:
        self.balance += amount

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.balance

    @zc.call
    def look(self) -> int:
        return self.balance

    async def handle_info(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self.balance += 1


accounts = zc.Workers(Account)


@pytest.fixture
async def account(node, shards):
    await zc.Supervisor.start_link([regions, accounts])
    await accounts["ada"].deposit(50)
    return accounts["ada"]


async def save_as_other_program(balance: int) -> None:
    store = current_writer().store
    (saved,) = await store.load([KEY])
    assert await store.save([Change(KEY, "other", saved.revision, 1, zc.encode({"balance": balance}), None)]) == [True]


@pytest.mark.parametrize("method", ["read", "look"])
async def test_a_read_shows_the_change_of_the_other_program(account, method):
    for balance in (100, 150):
        await save_as_other_program(balance)
        assert await getattr(account, method)() == balance


async def test_a_check_that_began_before_a_read_does_not_confirm_it(account, monkeypatch):
    store = current_writer().store
    check = store.check

    async def answer_slowly(changes):
        answers = await check(changes)
        await asyncio.sleep(0.2)
        return answers

    monkeypatch.setattr(store, "check", answer_slowly)
    early = asyncio.ensure_future(account.read())
    await asyncio.sleep(0.1)
    await save_as_other_program(100)
    assert (await account.read(), await early) == (100, 50)


async def test_reads_continue_while_the_store_does_not_answer(account, monkeypatch):
    store = current_writer().store
    check, is_back = store.check, asyncio.Event()

    async def wait_for_store(changes):
        await is_back.wait()
        return await check(changes)

    monkeypatch.setattr(store, "check", wait_for_store)
    first = asyncio.ensure_future(account.read())
    await asyncio.sleep(0.1)
    assert [await account.read(), await first, await account.read()] == [50, 50, 50]
    await save_as_other_program(100)
    is_back.set()
    await asyncio.sleep(0.1)
    assert await account.read() == 100


@pytest.mark.parametrize("durations_s", [[0], [0, 0, 0], [0, 1, 0, 0]])
async def test_the_broadcasts_that_a_stale_instance_takes_along_are_reported(node, account, durations_s, caplog):
    regions.broadcast("eu", 0)  # is saved, and does not count
    assert await account.read() == 51
    await save_as_other_program(100)
    for seconds in durations_s:
        regions.broadcast("eu", seconds)
    await asyncio.sleep(2)
    assert await account.read() == 100
    (message,) = caplog.messages
    assert message.startswith(f"{len(durations_s)} broadcasts or plain messages to {KEY.kind} 'ada' may be lost")
    assert node.scheduler.dropped_messages == len(durations_s)


async def test_a_stale_instance_reports_no_call_that_is_retried(account, caplog):
    await save_as_other_program(100)
    await account.deposit(1)
    assert await account.read() == 101
    assert not caplog.messages
