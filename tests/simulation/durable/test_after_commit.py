"""``after_commit`` runs a function at most once, and only for a change that is committed."""

import asyncio
from functools import partial

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.state import saved_state
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts

receipts: list[int] = []


async def send_receipt(*, after_s: float) -> None:
    saved = [state["paid"] async for _, state in zc.states("after commit.bills")]
    await asyncio.sleep(after_s)
    receipts.extend(saved)


class Bill(zc.GenServer, durable="after commit.bills"):
    sleep_after_s = 0.2
    paid: int = 0

    @zc.call
    def pay(self, cents: int, after_s: float = 0) -> None:
        zc.after_commit(send_receipt, after_s=after_s)
        self.paid += cents

    @zc.call
    def fail_later(self) -> None:
        zc.after_commit(int, "no number")
        zc.after_commit(receipts.append, 0)

    @zc.call
    async def close(self) -> None:
        zc.after_commit(receipts.append, 1)
        await zc.forget("after commit.bills", zc.own_key())
        zc.after_commit(receipts.append, 2)


bills = zc.Workers(Bill)


class Shop(zc.Supervisor):
    children = [bills]


@pytest.fixture(autouse=True)
def no_receipts() -> None:
    receipts.clear()


async def test_it_runs_once_for_a_key_and_for_a_letter(node):
    await Shop.start_link()
    for pay in (bills["x"].pay.once("key"), bills["x"].pay.once("key"), bills["x"].pay.enqueue):
        await pay(5)
        await asyncio.sleep(2)
    assert receipts == [5, 10]


@pytest.mark.parametrize("how", ["argument", "keyword", "partial"])
async def test_it_gets_the_data_as_it_was_and_other_objects_as_they_are(node, how):
    def send(client: object, items: dict[str, list[str]]) -> None:
        sent.append((client, items))

    class Cart(zc.GenServer, durable="after commit.carts"):
        items: dict[str, list[str]] = {"paid": ["tea"]}

        @zc.call
        def pay(self) -> None:
            if how == "argument":
                zc.after_commit(send, client, self.items)
            elif how == "keyword":
                zc.after_commit(send, client, items=self.items)
            else:
                zc.after_commit(partial(send, client, self.items))
            self.items["paid"].append("cake")

    sent, client = [], object()
    await (await Cart.start_link(name="x")).pay()
    await asyncio.sleep(1)
    assert sent == [(client, {"paid": ["tea"]})]


async def test_a_crash_discards_it(node):
    await Shop.start_link()
    with pytest.raises(zc.ServerExited):
        await bills["x"].pay("five")
    await bills["x"].pay(5)
    await asyncio.sleep(1)
    assert receipts == [5]


async def test_its_error_is_logged_and_stops_no_other(node, caplog):
    await Shop.start_link()
    for key in "xyz":
        await bills[key].fail_later()
    await asyncio.sleep(1)
    assert receipts == [0] * 3
    assert "'x': after_commit(int) has failed" in caplog.text
    assert len(caplog.messages) == 1


@pytest.mark.parametrize("payments", [[], [5]])
async def test_it_runs_when_a_server_forgets_itself(node, payments):
    await Shop.start_link()
    for cents in payments:
        await bills["x"].pay(cents)
        await asyncio.sleep(1)
    await bills["x"].close()
    await asyncio.sleep(1)
    assert receipts == [*payments, 1, 2]
    if payments:  # else there was nothing to forget, and the callbacks are its first change
        assert [each async for each in zc.states("after commit.bills")] == []


async def test_the_bound_fails_a_handler_and_drops_nothing_that_is_committed(node, monkeypatch, caplog):
    monkeypatch.setattr(saved_state, "RUNNING_MAX", 2)
    await Shop.start_link()
    for _ in range(2):
        await asyncio.gather(*[bills["x"].pay(1, 5) for _ in range(3)])
        with pytest.raises(zc.ServerExited, match="TooManyCallbacks"):
            await bills["x"].pay(100)
        await asyncio.sleep(10)
    assert receipts == [3, 3, 3, 6, 6, 6]
    assert "1 callback of after_commit refused" in caplog.text


async def test_misuse_is_explained(node):
    with pytest.raises(zc.ConfigError, match="takes a function, not a coroutine"):
        zc.after_commit(send_receipt(after_s=0))
    with pytest.raises(zc.UsageError, match="handlers of a durable server"):
        zc.after_commit(print)


@pytest.mark.parametrize("has_rows", [True, False])
@pytest.mark.parametrize(("after_s", "sent"), [(3, [5]), (1000, [])])
def test_a_graceful_stop_waits_for_it_or_logs_its_loss(has_rows, after_s, sent, caplog):
    with Simulation(nodes=1, store=SimulatedStore(latency_s=0.05) if has_rows else "copies") as cluster:
        cluster.start("a", Shop)
        cluster.run_ms(500)
        cluster.run_on("a", lambda: bills["x"].pay(5, after_s))
        cluster.run_ms(1000)
        cluster.stop("a")
        cluster.run_ms(60_000)
        assert receipts == sent
        assert ("was interrupted" in caplog.text) == (not sent)


def test_it_does_not_delay_the_move_from_a_node_that_stops():
    with Simulation(nodes=2, store=SimulatedStore()) as cluster:
        for name in "ab":
            cluster.start(name, Shop)
        cluster.run_ms(2000)
        cluster.run_on("a", lambda: bills["x"].pay(1, 4))
        host = cluster.pids_by_id(Bill, lambda _: "x")["x"][0].node[0]

        async def pay_soon() -> None:
            await asyncio.sleep(0.5)
            await bills["x"].pay(1)

        cluster.spawn("b" if host == "a" else "a", pay_soon)
        cluster.stop(host)
        cluster.run_ms(5000)
        assert receipts == [2, 1]
