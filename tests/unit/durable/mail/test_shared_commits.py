"""Under load, a worker commits the letters that it has handled together with its next calls."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.durable.commit import committer
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change

KIND = "test payers in a ring"
WORKERS_COUNT, ROUNDS_COUNT = 64, 10


class Payer(zc.GenServer, durable=KIND):
    total: int = 0

    @zc.call
    def pay(self, to: str) -> None:
        self.total -= 1
        payers[to].credit.on_commit()

    @zc.cast
    def credit(self) -> None:
        self.total += 1


payers = zc.Workers(Payer)


class CountingStore(MemoryStore):
    changes_count = 0

    async def save(self, changes: list[Change]) -> list[bool]:
        self.changes_count += len(changes)
        await asyncio.sleep(0.001)
        return await super().save(changes)


@pytest.mark.parametrize("gathers", [True, False])
async def test_a_transfer_writes_one_state(node: zc.Node, monkeypatch: pytest.MonkeyPatch, gathers: bool) -> None:
    async def pay_next(number: int) -> None:
        for _ in range(ROUNDS_COUNT):
            await payers[str(number)].pay(str((number + 1) % WORKERS_COUNT))

    if not gathers:
        monkeypatch.setattr(committer, "LETTERS_PER_TURN", 1_000_000)
    node.store = store = CountingStore()
    await zc.Supervisor.start_link([payers])
    for number in range(WORKERS_COUNT):
        zc.spawn_link(pay_next, number)
    await asyncio.sleep(1)
    assert [state["total"] async for _, state in zc.states(KIND)] == [0] * WORKERS_COUNT
    assert (store.changes_count <= WORKERS_COUNT * (ROUNDS_COUNT + 2)) == gathers
