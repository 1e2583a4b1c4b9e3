"""Between two workers of one node a letter comes with its hint, unless it might pass an earlier one of its sender."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.durable.workers import due_scan, waker
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing import Simulation


class Desk(zc.GenServer, durable="desks"):
    numbers: tuple[int, ...] = ()

    @zc.call
    def send(self, number: int, delay_s: float = 0) -> None:
        take = desks["receiver"].take.on_commit
        (take.after(delay_s) if delay_s else take)(number)

    @zc.cast
    def take(self, number: int) -> None:
        self.numbers += (number,)

    @zc.call
    def taken(self) -> tuple[int, ...]:
        return self.numbers

    @zc.cast
    def leave(self) -> zc.Stop:
        return zc.Stop()


desks = zc.Workers(Desk)


class CountingStore(MemoryStore):
    reads_count = 0

    async def read_mail(self, ranges):
        self.reads_count += len(ranges)
        return await super().read_mail(ranges)


@pytest.fixture
def cluster(monkeypatch):
    """One node without the periodic scan, so that only a hint causes a read."""
    monkeypatch.setattr(due_scan, "SCAN_S", 1e6)
    monkeypatch.setattr(waker, "STALE_S", 1e6)
    with Simulation(nodes=1, store=CountingStore(delay_s=0.002)) as cluster:
        cluster.start("a", type("Program", (zc.Supervisor,), {"children": [desks]}))
        cluster.run_ms(15_000)
        yield cluster


async def send(*numbers, sender="sender", delay_s=0):
    for number in numbers:
        await desks[sender].send(number, delay_s)
        await asyncio.sleep(0.1)


def taken(cluster):
    return cluster.run_on("a", lambda: desks["receiver"].taken())


def test_letters_of_a_known_sender_are_not_read(cluster):
    cluster.run_on("a", lambda: send(0, 1))
    reads_count = cluster.store.reads_count
    cluster.run_on("a", lambda: send(*range(2, 10)))
    assert taken(cluster) == tuple(range(10))
    assert cluster.store.reads_count == reads_count
    assert not cluster.store.mail_table.letters()


def test_letter_does_not_pass_one_of_an_earlier_instance_whose_hint_was_lost(cluster, monkeypatch):
    cluster.run_on("a", lambda: send(0, 1, 2))
    with monkeypatch.context() as patch:  # as if it had run on another node
        patch.setattr(waker.Waker, "carry", lambda *_: None)
        cluster.run_on("a", lambda: send(3))
    cluster.run_on("a", lambda: desks["sender"].leave())
    cluster.run_ms(1_000)
    assert taken(cluster) == (0, 1, 2)
    cluster.run_on("a", lambda: send(4))
    assert taken(cluster) == (0, 1, 2, 3, 4)


@pytest.mark.parametrize("earlier", [(), (0, 1, 2)], ids=["before the first read", "after it"])
def test_letter_does_not_pass_a_delayed_one_that_is_due(cluster, earlier):
    """A delay of more than a minute has no timer, so no hint comes when it ends."""
    cluster.run_on("a", lambda: send(*earlier))
    cluster.run_on("a", lambda: send(6, delay_s=100))
    cluster.run_on("a", lambda: send(3, 4, 5))
    assert taken(cluster) == (*earlier, 3, 4, 5)
    cluster.run_ms(100_000)
    cluster.run_on("a", lambda: send(7))
    assert taken(cluster) == (*earlier, 3, 4, 5, 6, 7)
