"""Whatever a handler adds to its commit without end is refused with ``CommitTooLarge``."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable import alarms
from zmqcluster.durable.commit import pending_rows
from zmqcluster.stores.store import Change, Key

pytestmark = both_layouts

KIND = "bounded shops"
BOUND_BYTES = 20_000
ENDLESS = 2_000  # more operations than fit the bound
OPERATIONS = {
    "append": lambda shop, n: shop.orders.append(n),
    "set": lambda shop, n: shop.stock.update({n: n}),
    "delete": lambda shop, n: shop.stock.__delitem__(n),
    "clear": lambda shop, n: shop.stock.clear(),
    "send": lambda shop, n: shops["sink"].take.on_commit(n),
    "send later": lambda shop, n: shops["sink"].take.on_commit.after(5)(n),
    "start": lambda shop, n: shop.work.start(n),
    "start and cancel": lambda shop, n: shop.work.cancel(shop.work.start(n)),
    "alarm": lambda shop, n: zc.set_alarm(f"alarm {n}", 3600),
}


class Shop(zc.GenServer, durable=KIND):
    version = 2
    max_delivery_attempts = 1

    added: int = 0
    taken: int = 0
    orders: zc.Log[int]
    stock: zc.Table[int, int]

    def init(self) -> None:
        if zc.own_key() == "init" and not self.added:
            add_until_refused(self, "send")

    def code_change(self, old_version: int, extra: object) -> None:
        add_until_refused(self, "append")

    def handle_info(self, alarm: zc.Alarm) -> None:
        add_until_refused(self, "send")

    def handle_undelivered(self, undelivered: zc.Undelivered) -> None:
        self.added = -1 if isinstance(undelivered.error, zc.CommitTooLarge) else -2

    @zc.call
    def fill(self, *operations: str) -> int:
        return add_until_refused(self, *operations)

    @zc.call
    def repeat(self, operation: str, times: int) -> None:
        for n in range(times):
            OPERATIONS[operation](self, n)
            self.added += 1

    @zc.call
    def ask(self, to: str) -> None:
        shops[to].repeat.on_commit("send", ENDLESS)

    @zc.call
    def send(self, size_bytes: int, times: int) -> None:
        for _ in range(times):
            shops["sink"].take.on_commit.after(3600)(bytes(size_bytes))

    @zc.call
    def ring(self, times: int) -> None:
        for n in range(times):
            zc.set_alarm("fill", 1)
            zc.set_alarm(f"cancelled {n}", 1)
            zc.cancel_alarm(f"cancelled {n}")

    @zc.call
    def begin(self) -> None:
        self.lead.start()

    @zc.cast
    def take(self, _: object) -> None:
        self.taken += 1

    @zc.call
    def counts(self) -> tuple[int, int]:
        return self.added, self.taken

    @zc.job
    async def work(shop, n: int) -> None:
        await zc.sleep("wait", 3600)

    @zc.job
    async def lead(shop) -> int:
        return await shop.fill("send")


shops = zc.Workers(Shop)


def add_until_refused(shop: Shop, *operations: str) -> int:
    for n in range(ENDLESS):
        try:
            OPERATIONS[operations[n % len(operations)]](shop, n)
        except zc.CommitTooLarge:
            shop.added = n
            return n
    raise AssertionError("nothing was refused")


@pytest.fixture
async def bounded(store, monkeypatch):
    monkeypatch.setattr(pending_rows, "COMMIT_BYTES_MAX", BOUND_BYTES)
    monkeypatch.setattr(alarms, "STATE_BYTES_MAX", BOUND_BYTES)
    await zc.Supervisor.start_link([shops], max_restarts=100)


@pytest.mark.parametrize("operation", OPERATIONS)
async def test_uncaught_error_commits_nothing(bounded, store, operation):
    with pytest.raises(zc.ServerExited, match=r"CommitTooLarge.*at most 20000 bytes.*It was not added"):
        await shops["a"].repeat(operation, ENDLESS)
    assert await shops["a"].counts() == (0, 0)
    assert store.mail_table.letters() == [] and not store.row_table.lives() and not store.alarms


@pytest.mark.parametrize("operation", OPERATIONS)
async def test_caught_error_commits_what_came_before(bounded, operation):
    """The reply of ``once`` is stored although the commit is full."""
    added = await shops["a"].fill.once("key")(operation)
    assert added > 10 and await shops["a"].fill.once("key")(operation) == added
    await asyncio.sleep(20)
    assert await shops["sink"].counts() == (0, added if operation.startswith("send") else 0)


async def test_rows_messages_and_jobs_share_the_bound_of_each_handler(bounded):
    rows_count = await shops["a"].fill("append")
    assert await shops["a"].fill("append") == rows_count
    assert await shops["a"].fill("append", "send") <= rows_count
    assert await shops["a"].fill("append", "start") < rows_count / 4


async def test_saved_alarms_count_in_the_next_instance(bounded):
    added = await shops["a"].fill("alarm")
    with pytest.raises(zc.ServerExited):
        await shops["a"].repeat("no such operation", 1)
    with pytest.raises(zc.ServerExited, match="Cannot add the alarm"):
        await shops["a"].ring(1)
    await shops["a"].repeat("alarm", added)  # they are moved, which takes no room


@pytest.mark.parametrize("place", ["init", "code_change", "alarm", "letter", "job"])
async def test_bound_holds_in_all_code_of_a_worker(bounded, store, place):
    if place == "code_change":
        await store.save([Change(Key(KIND, place), "old", 0, 1, zc.encode({"added": 0}))])
    elif place == "alarm":
        await shops[place].ring(ENDLESS)
    elif place == "letter":
        await shops[place].fill.enqueue("send")
    elif place == "job":
        await shops[place].begin()
    await shops[place].counts()
    await asyncio.sleep(20)
    added, _ = await shops[place].counts()
    assert added > 10 and await shops["sink"].counts() == (0, 0 if place == "code_change" else added)


async def test_letter_that_adds_too_much_returns_to_its_sender(bounded):
    await shops["a"].ask("b")
    await asyncio.sleep(20)
    assert [await shops[key].counts() for key in ("a", "b", "sink")] == [(-1, 0), (0, 0), (0, 0)]


async def test_large_messages_are_refused_at_the_real_bound(store):
    await zc.Supervisor.start_link([shops])
    with pytest.raises(zc.ServerExited, match="Cannot add a message for take"):
        await shops["a"].send(10_000_000, 14)
