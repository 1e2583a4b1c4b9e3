"""Letters between ``Workers``: rows, sleep, restarts and shutdown."""

import asyncio
import copy
import inspect
from typing import ClassVar

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.stores.store import Key

pytestmark = both_layouts


class Till(zc.GenServer, durable="tills with mail"):
    sleep_after_s = 1
    max_delivery_attempts = 3
    hops: ClassVar[list[int]] = []

    refunds: int = 0
    entries: zc.Log[int]

    @zc.call
    def pay(self, to: str, *amounts: int) -> None:
        for amount in amounts:
            tills[to].credit.on_commit(amount)

    @zc.call(raises=OverflowError)
    async def credit(self, amount: int) -> None:
        self.entries.append(amount)
        assert await self.entries.last(1) == [amount]
        if amount > 100:
            raise OverflowError(amount)
        if amount < 0:
            raise ValueError(amount)

    @zc.call
    async def audit(self) -> tuple[list[int], int]:
        return await self.entries.last(100), self.refunds

    @zc.cast
    def hop(self, count: int) -> None:
        self.hops.append(count)
        tills[zc.own_key()].hop.on_commit(count + 1)

    def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
        assert isinstance(undelivered.error, OverflowError | ValueError)
        self.refunds += 1


tills = zc.Workers(Till)


async def test_failed_letters_leave_no_rows_and_take_no_worker_down(store: SlowStore) -> None:
    await zc.Supervisor.start_link([tills], max_restarts=0)
    for sender in "acdefghi":
        await tills[sender].pay("b", 101, -1, 5)
    await asyncio.sleep(30)
    assert await tills["b"].audit() == ([5] * 8, 0)
    assert await tills["a"].audit() == ([], 2)
    assert store.mail_table.letters() == []


async def test_a_worker_that_has_had_letters_falls_asleep_silently(
    store: SlowStore, caplog: pytest.LogCaptureFixture
) -> None:
    await zc.Supervisor.start_link([tills])
    receiver = Key("tills with mail", "b")
    await tills["a"].pay("b", 5)
    await asyncio.sleep(0.5)
    assert current_writer().instance_of(receiver) is not None
    await asyncio.sleep(20)
    assert (current_writer().instance_of(receiver), caplog.text) == (None, "")


async def test_endless_letters_do_not_delay_a_graceful_stop(store: SlowStore) -> None:
    supervisor = await zc.Supervisor.start_link([tills])
    Till.hops.clear()
    tills["a"].hop(0)
    await asyncio.sleep(1)
    await zc.stop(supervisor, timeout_s=1)
    assert Till.hops == list(range(len(Till.hops)))
    assert len(store.mail_table.letters()) == 1


async def test_on_commit_can_be_copied_and_has_a_signature(store: SlowStore) -> None:
    await zc.Supervisor.start_link([tills])
    signature = inspect.signature(copy.copy(tills["a"].credit.on_commit))
    assert list(signature.parameters) == ["arguments", "keywords"]
