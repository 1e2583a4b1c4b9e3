"""Durable children of a cluster supervisor resume from their state after a crash, a shutdown or a partition."""

import asyncio
from functools import partial
from typing import ClassVar

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.otp.state_machine import Elapsed, Event, Next, Result, State, Timeout, Told
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts

IDS = [f"d{number:02}" for number in range(30)]

names = zc.ClusterRegistry("durable")
workers = zc.ClusterSupervisor("durable")


class Account(zc.GenServer, durable="test accounts"):
    total: int = 0

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.call
    def read(self) -> int:
        return self.total


failures: list[str] = []


class Traveller(zc.GenServer, durable="test travellers"):
    total: int = 0

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total


class Journal(zc.GenServer, durable="test journals"):
    sleep_after_s: ClassVar = 10.0
    notes: list[int] = []

    @zc.cast
    def note(self, number: int, attachment: bytes = b"") -> None:
        self.notes.append(number)

    @zc.call
    def read(self) -> list[int]:
        return self.notes

    @zc.call
    def lend(self, reader: zc.Pid, size: int) -> None:
        self.notes.append(size)
        zc.send(reader, bytes(size))


class Donor(zc.GenServer, durable="test sleepers"):
    sleep_after_s: ClassVar = 20.0
    total: int = 0

    @zc.call
    def give(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.cast
    def note(self, amount: int) -> None:
        self.total += amount

    @zc.call
    def fail(self) -> None:
        failures.append("failed")
        raise ValueError

    @zc.call
    def remind(self, after_s: float) -> None:
        zc.set_alarm("gift", after_s)

    def handle_info(self, message: object) -> None:
        assert isinstance(message, zc.Alarm) and message.name == "gift"
        self.total += 1_000


class Door(zc.StateMachine, durable="test doors that sleep"):
    """Open for a minute, and asleep after 20 s."""

    sleep_after_s: ClassVar = 20.0
    closed_count: int = 0

    def initial(self) -> State:
        return self.closed

    def closed(self, event: Event) -> Result:
        return Next(self.open, Timeout(60.0)) if event == Told("open") else None

    def open(self, event: Event) -> Result:
        if isinstance(event, Elapsed):
            self.closed_count += 1
            return Next(self.closed)
        return None


donors = zc.Workers(Donor)
doors = zc.Workers(Door)
journals = zc.Workers(Journal)
travellers = zc.Workers(Traveller, supervisor=zc.ClusterSupervisor("test travellers", redistribute=True))


async def main() -> None:
    await zc.Supervisor.start_link([names, workers, donors, doors, journals, travellers])
    await zc.forever()


async def give() -> int:
    """Give 1 to every account; return the sum of their totals."""

    async def give_one(child_id: str) -> int:
        while True:
            try:
                await workers.ensure(child_id, Account, name=names.via(child_id))
                return await Account.at(names.via(child_id)).give(1)
            except (zc.NotSaved, zc.NoProcessError, zc.NotRegistered, zc.NoConnectionError):
                await asyncio.sleep(0.05)

    return sum(await asyncio.gather(*map(give_one, IDS)))


@pytest.fixture
def cluster() -> Simulation:
    with Simulation(1, 3, store=MemoryStore(delay_s=0.01)) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.eventually(lambda: all(len(peers) == 2 for peers in simulation.peers().values()), 5_000)
        yield simulation


def test_after_a_crash_and_after_a_stop_the_totals_continue(cluster: Simulation) -> None:
    assert cluster.run_on("a", give) == 30
    cluster.crash("b")
    assert cluster.run_on("a", give) == 60
    cluster.stop("c")
    assert cluster.run_on("a", give) == 90


def test_after_the_loss_of_all_nodes_the_totals_continue(cluster: Simulation) -> None:
    assert cluster.run_on("a", give) == 30
    for name in cluster.names:
        cluster.crash(name)
    for name in cluster.names:
        cluster.restart(name)
    cluster.run_ms(1_000)
    assert cluster.run_on("b", give) == 60


def test_a_node_that_stops_saves_what_casts_have_changed(cluster: Simulation) -> None:
    async def note() -> None:
        await asyncio.gather(*(donors.start(each) for each in IDS))
        for each in IDS:
            donors[each].note(1)

    async def totals() -> list[int]:
        return [await donors[each].give(0) for each in IDS]

    cluster.run_on("a", note)
    cluster.run_ms(3)  # the casts are there, and not saved yet
    cluster.stop("b")
    cluster.stop("c")
    assert cluster.run_on("a", totals) == [1] * len(IDS)


def test_children_that_are_loading_at_shutdown_start_elsewhere() -> None:
    async def start_all() -> None:
        await asyncio.gather(*(workers.ensure(each, Account, name=names.via(each), timeout_s=60.0) for each in IDS))

    async def homes() -> list[str]:
        return [names.whereis(each).node for each in IDS]

    with Simulation(1, 2, store=MemoryStore(delay_s=3.0)) as cluster:
        for name in cluster.names:
            cluster.start(name, main)
        cluster.run_ms(1_000)
        cluster.spawn("a", start_all)
        cluster.run_ms(1_000)
        cluster.stop("b")
        cluster.run_ms(10_000)
        assert cluster.run_on("a", homes) == [cluster.full_name("a")] * len(IDS)


def test_partition_without_the_store_neither_reads_nor_writes() -> None:
    """The other side keeps serving."""
    store = SimulatedStore(1)
    with Simulation(1, 3, store=store) as cluster:
        for name in cluster.names:
            cluster.start(name, main)
        cluster.run_ms(1_000)
        assert cluster.run_on("a", give) == 30

        async def ids_here() -> list[str]:
            return [each for each in IDS if names.whereis(each).node == zc.node().name]

        here = cluster.run_on("b", ids_here)
        store.away = {"b"}
        cluster.cut("b", "ac")
        cluster.run_ms(3_000)

        async def use_old_copy() -> list[object]:
            copy = Account.at(names.via(here[0]))
            return await asyncio.gather(copy.read(), copy.give(1), return_exceptions=True)

        read, changed = cluster.run_on("b", use_old_copy)
        assert isinstance(read, zc.CallTimeout) and isinstance(changed, zc.CallTimeout)
        assert cluster.run_on("a", give) == 60
        store.away = set()
        cluster.heal()
        cluster.run_ms(10_000)
        assert cluster.run_on("b", give) == 90


def test_after_a_partition_the_totals_continue(cluster: Simulation) -> None:
    assert cluster.run_on("a", give) == 30
    cluster.cut("b", "ac")
    cluster.run_ms(3_000)
    assert cluster.run_on("a", give) == 60  # the other side has copies too, which nobody calls
    assert cluster.run_on("b", give) == 90
    cluster.heal()
    cluster.run_ms(8_000)
    assert cluster.run_on("a", give) == 120


def test_virtual_workers_start_when_they_are_called_and_sleep_when_nobody_does(cluster: Simulation) -> None:
    async def give_all() -> int:
        return sum(await asyncio.gather(*(donors[each].give(1) for each in IDS)))

    assert cluster.run_on("a", give_all) == 30
    assert len(cluster.pids_by_id(Donor, lambda donor: donor.total)) > 0
    cluster.crash("c")
    cluster.run_ms(1_000)  # else a call to it may fail, and may have been handled
    assert cluster.run_on("b", give_all) == 60
    cluster.run_ms(40_000)
    assert cluster.pids_by_id(Donor, lambda donor: donor.total) == {}
    assert cluster.run_on("a", give_all) == 90

    async def note() -> int:
        donors["new"].note(5)
        await asyncio.sleep(0.1)
        return await donors["new"].give(1)

    assert cluster.run_on("a", note) == 6


def test_casts_and_a_call_to_a_starting_worker_keep_their_order(cluster: Simulation) -> None:
    async def write() -> list[int]:
        for number in range(40):
            journals["x"].note(number)
            if number % 5 == 0:
                await asyncio.sleep(0.0002)
        return await journals["x"].read()

    async def write_at_once() -> list[int]:
        journals["y"].note(1)
        return await journals["y"].read()

    for name in "abc":
        assert cluster.run_on(name, write)[-40:] == list(range(40))
        cluster.run_ms(30_000)
        assert cluster.run_on(name, write_at_once)[-1:] == [1]
        cluster.run_ms(30_000)


def test_long_cast_waits_for_its_worker_then_later_casts_and_calls_stay_behind_it(cluster: Simulation) -> None:
    async def write(key: str) -> list[int]:
        journals[key].note(1, bytes(1 << 20))
        journals[key].note(2)
        return await journals[key].read()

    assert [cluster.run_on("a", partial(write, key)) for key in "uvwxyz"] == [[1, 2]] * 6


def test_once_calls_are_retried_and_count_once_when_a_node_is_lost(cluster: Simulation) -> None:
    totals: list[int] = []

    async def give(gift: str) -> None:
        totals.extend(await asyncio.gather(*(donors[each].give.once(gift).within(10.0)(1) for each in IDS)))

    for number, lost in enumerate("bcbcbc"):
        cluster.spawn("a", give, f"gift {number}")
        cluster.run_ms(4 * number)  # a change takes 10 ms to be saved
        cluster.crash(lost)
        cluster.eventually(lambda number=number: len(totals) == 30 * (number + 1), 10_000)
        assert totals[-30:] == [number + 1] * 30
        cluster.restart(lost)
        cluster.run_ms(1_000)


def test_a_call_that_counts_once_crashes_its_worker_then_it_is_not_repeated(cluster: Simulation) -> None:
    failures.clear()
    with pytest.raises(zc.ServerExited):
        cluster.run_on("a", lambda: donors["aisha"].fail.once("gift")())
    assert failures == ["failed"]


def test_redistributed_workers_move_to_a_new_node_with_their_state(cluster: Simulation) -> None:
    async def give(gift: str) -> list[int]:
        return await asyncio.gather(*(travellers[each].give.once(gift)(1) for each in IDS))

    def nodes() -> set[str]:
        return {node for _, node, _ in travellers.supervisor.which_children()}

    cluster.stop("c")
    assert cluster.run_on("a", lambda: give("first")) == [1] * 30
    cluster.restart("c")
    cluster.eventually(lambda: cluster.full_name("c") in cluster.at("a", nodes), 10_000)
    assert cluster.run_on("b", lambda: give("second")) == [2] * 30


def test_alarm_wakes_a_sleeping_worker_once_after_its_node_is_lost(cluster: Simulation) -> None:
    async def remind() -> None:
        for each in IDS:
            await donors[each].remind(60.0)

    cluster.run_on("a", remind)
    cluster.run_ms(30_000)
    assert cluster.pids_by_id(Donor, lambda donor: donor.total) == {}
    cluster.crash("b")
    cluster.run_ms(40_000)

    async def totals() -> list[int]:
        return [await donors[each].give(0) for each in IDS]

    assert cluster.run_on("a", totals) == [1_000] * len(IDS)
    cluster.run_ms(100_000)
    assert cluster.run_on("c", totals) == [1_000] * len(IDS)


def test_many_alarms_ring_at_once_though_some_workers_cannot_start(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zmqcluster.durable.workers.api.WOKEN_MAX", 40)
    monkeypatch.setattr(Donor, "init", lambda _: zc.Stop("broken") if zc.own_key().startswith("broken") else None)
    broken = [f"broken{number}" for number in range(40)]
    working = [f"{number}" for number in range(300)]
    alarm = zc.encode({"total": 0, "zc.alarms": {"gift": 1}})

    async def save() -> None:
        changes = [Change(Key("test sleepers", each), "w", 0, 1, alarm, 1) for each in broken + working]
        await zc.node().store.save(changes)

    async def count() -> int:
        return sum([state["total"] == 1_000 async for _, state in zc.states("test sleepers")])

    cluster.run_on("a", save)
    cluster.run_ms(6_000)
    assert cluster.run_on("a", count) == len(working)


def test_a_worker_that_crashed_too_often_is_there_when_it_is_called_again(cluster: Simulation) -> None:
    async def fail_and_give() -> int:
        for _ in range(110):
            with pytest.raises(zc.ServerExited):
                await donors["d00"].fail()
        return await donors["d00"].give(1)

    assert cluster.run_on("a", fail_and_give) == 1


def test_a_timeout_wakes_a_sleeping_state_machine_also_when_its_node_has_been_lost(cluster: Simulation) -> None:
    async def open_all() -> None:
        for each in IDS:
            await doors.start(each)
            zc.cast(doors.names.via(each), "open")

    async def states() -> list[object]:
        return [state async for _, state in zc.states("test doors that sleep")]

    cluster.run_on("a", open_all)
    cluster.run_ms(40_000)
    assert cluster.pids_by_id(Door, repr) == {}
    assert cluster.run_on("a", states) == [{"_state": "open", "closed_count": 0}] * len(IDS)
    cluster.crash("b")
    cluster.run_ms(30_000)
    assert cluster.run_on("a", states) == [{"_state": "closed", "closed_count": 1}] * len(IDS)


@pytest.mark.parametrize("has_workers", [False, True])
def test_nodes_with_two_stores_notice_it_when_they_meet(has_workers: bool) -> None:
    async def with_own_store() -> None:
        zc.node().store = MemoryStore()
        await zc.Supervisor.start_link([donors] if has_workers else [])
        await zc.forever()

    async def start() -> None:
        await Account.start(name=repr(zc.self()))

    with Simulation(1, 2) as cluster:
        for name in cluster.names:
            cluster.start(name, with_own_store)
        cluster.run_ms(1_000)
        if not has_workers:
            cluster.run_on("a", start)  # b has had no reason to open its store
        for name in "ba":  # the first server of b would begin with its defaults already
            with pytest.raises(zc.StartFailed, match="uses another store"):
                cluster.run_on(name, start)


def test_a_child_is_superseded_again_and_again_then_it_has_not_failed(cluster: Simulation) -> None:
    async def give_and_forget() -> None:
        for _ in range(6):
            account = await workers.ensure("d00", Account, name=names.via("d00"))
            assert await account.give(1) == 1
            assert await zc.forget("test accounts", "d00")
            await asyncio.sleep(0.1)

    cluster.run_on("a", give_and_forget)


def test_reply_that_waits_for_the_store_stays_behind_a_long_message_of_its_server(cluster: Simulation) -> None:
    async def borrow() -> int:
        await journals["aisha"].lend(zc.self(), 16 << 20)
        return len(await zc.receive(bytes, timeout_s=0))

    assert [cluster.run_on(name, borrow) for name in cluster.names] == [16 << 20] * 3
