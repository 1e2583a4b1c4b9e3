"""Messages to workers through rolling restarts, moves, cuts and pauses: none is lost, doubled, or answered stale."""

import asyncio
import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, ClassVar

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, node_of, only_without_shards
from tests.unit.durable.slow_store import saved_fields
from zmqcluster.durable.commit import staleness
from zmqcluster.durable.once.replies import REPLIES_MAX
from zmqcluster.durable.workers.supervisor import WorkersSupervisor
from zmqcluster.runtime.lifecycle.shutdown import ShutdownTime, begin_to_stop
from zmqcluster.stores.row_store import Stage
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts

KIND = "test deliveries"
KEYS = [f"k{number}" for number in range(6)]
begun: list[Any] = []
rings: list[str] = []


class Receipts(zc.GenServer, durable="test receipts"):
    sleep_after_s: ClassVar = 0.1
    count: int = 0

    @zc.cast
    def add(self) -> None:
        self.count += 1

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.count


class Ledger(zc.GenServer, durable=KIND):
    roll_back_refusals = False
    entries: list[Any] = []

    @zc.cast
    async def note(self, entry: Any, attachment: bytes = b"") -> None:
        await self._add(entry)

    @zc.call
    async def write(self, entry: Any) -> None:
        await self._add(entry)

    async def _add(self, entry: Any) -> None:
        begun.append(entry)
        await asyncio.sleep(0.02)
        self.entries.append(entry)
        receipts[f"{len(self.entries) % 5}"].add()

    @zc.call
    def add(self, entry: Any, is_refused: bool = False) -> int:
        self.entries.append(entry)
        if is_refused:
            raise zc.Refusal(ValueError("declined"))
        return len(self.entries)

    @zc.cast
    async def relay(self, entry: Any, other: str) -> None:
        await asyncio.sleep(0.05)
        await ledgers[other].add(entry)
        self.entries.append(entry)

    @zc.call
    async def fail(self) -> None:
        await asyncio.sleep(0.5)
        raise ValueError

    @zc.call
    def trap(self) -> None:
        zc.trap_exits(True)

    @zc.call
    def touch(self) -> None: ...

    @zc.call(read_only=True)
    async def read(self, after_s: float = 0.0) -> list[Any]:
        await asyncio.sleep(after_s)
        return self.entries

    @zc.call
    def remind(self, after_s: float | None) -> None:
        zc.cancel_alarm("due") if after_s is None else zc.set_alarm("due", after_s)

    def handle_info(self, alarm: zc.Alarm) -> None:
        rings.append(zc.node().name)


ledgers = zc.Workers(Ledger, supervisor=zc.ClusterSupervisor(KIND, redistribute=True))
receipts = zc.Workers(Receipts)


async def member() -> None:
    await zc.Supervisor.start_link([ledgers, receipts])  # the receipts stop first, and the ledgers need them
    await zc.forever()


@contextmanager
def running(seed: int = 1, nodes: int = 3, stage: Stage = Stage.UPGRADED) -> Iterator[Simulation]:
    begun.clear()
    rings.clear()
    with Simulation(seed, nodes, store=SimulatedStore(seed)) as cluster:
        cluster.store.present_stage = stage
        for name in cluster.names:
            cluster.start(name, member)
        cluster.run_ms(1_000)
        yield cluster


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    """Three nodes that have known each other for long enough to trust their workers."""
    with running() as simulation:
        simulation.run_ms(staleness.SETTLE_S * 1000 + 1_000)
        yield simulation


def home_of(cluster: Simulation, key: str = "x") -> list[str]:
    """Start the worker. Return its node, then the others."""
    cluster.run_on("a", lambda: ledgers.start(key))
    cluster.run_ms(100)
    home = cluster.at("a", lambda: node_of(ledgers, key)).partition("@")[0]
    return [home, *(name for name in cluster.names if name != home)]


# --- graceful shutdown


@pytest.mark.parametrize("seed", range(5))
def test_rolling_restart_under_calls_and_casts_loses_and_cuts_off_nothing(seed: int, caplog) -> None:
    sent: dict[tuple[str, int], int] = {}  # by key and sender
    failures: list[Exception] = []
    senders: list[zc.Pid] = []
    unanswered: set[tuple[str, int, int]] = set()  # calls whose caller has ended with its node; they need not run

    async def send(key: str, sender: int, has_calls: bool) -> None:
        while True:
            number = sent[key, sender] = sent.get((key, sender), 0) + 1
            if not has_calls or number % 3:
                ledgers[key].note((key, sender, number))
            else:
                unanswered.add((key, sender, number))
                try:
                    await ledgers[key].write((key, sender, number))
                except zc.ClusterError as error:
                    failures.append(error)
                unanswered.remove((key, sender, number))
            await asyncio.sleep(cluster.chance.uniform(0, 0.6))

    def load(name: str, has_calls: bool) -> None:
        senders.extend([cluster.spawn(name, send, key, len(senders), has_calls) for key in KEYS])

    with running(seed, nodes=6) as cluster:
        *restarted, web = cluster.names
        load(web, has_calls=True)
        for name in restarted:
            load(name, has_calls=False)  # a call would end with its node
        for name in restarted:
            cluster.run_ms(cluster.chance.uniform(100, 600))
            cluster.stop(name)
            cluster.run_ms(cluster.chance.uniform(0, 300))
            cluster.restart(name)
        cluster.run_ms(1_000)
        cluster.stop(web)
        cluster.run_ms(2_000)
        found = cluster.run_on("a", lambda: asyncio.gather(*(ledgers[key].read() for key in KEYS)))
        counts = cluster.run_on("a", lambda: asyncio.gather(*(receipts[f"{each}"].read() for each in range(5))))
    entries = [entry for each in found for entry in each]
    assert failures == [] and "lost" not in caplog.text
    assert sorted(begun) == sorted(entries) and sum(counts) == len(entries)
    abandoned = unanswered.difference(entries)
    for (key, sender), count in sent.items():
        expected = [number for number in range(1, count + 1) if (key, sender, number) not in abandoned]
        assert [entry[2] for entry in entries if entry[:2] == (key, sender)] == expected


def test_all_nodes_stop_at_once_then_handlers_that_call_other_workers_finish(cluster: Simulation, caplog) -> None:
    def relay(name: str) -> None:
        for number in range(20):
            ledgers[f"from {name}"].relay(number, f"to {name} {number % 4}")

    async def stop_now() -> None:
        begin_to_stop(zc.node().scheduler, ShutdownTime(60.0))

    for name in cluster.names:
        cluster.run_on(name, lambda name=name: relay(name))
        cluster.run_on(name, stop_now)
    cluster.end_programs()
    cluster.run_ms(3_000)
    assert cluster.pids_by_id(Ledger, repr) == {} and "lost" not in caplog.text
    for name in cluster.names:
        assert saved_fields(cluster.store, KIND, f"from {name}") == {"entries": list(range(20))}


@pytest.mark.parametrize("end", ["crash", "stop"])
@only_without_shards
def test_casts_of_a_node_that_was_killed_outlive_the_end_of_their_worker(cluster: Simulation, end: str) -> None:
    home, sender, third = home_of(cluster)
    if end == "crash":
        cluster.spawn(home, lambda: asyncio.gather(ledgers["x"].fail(), return_exceptions=True))
        cluster.run_ms(10)
    cluster.run_on(sender, lambda: [ledgers["x"].note(number) for number in range(150)])
    cluster.run_ms(20)
    cluster.crash(sender)
    if end == "stop":
        cluster.stop(home)
    cluster.run_ms(5_000)
    assert cluster.run_on(third, lambda: ledgers["x"].read()) == list(range(150))


@pytest.mark.parametrize("traps_exits", [False, True])
def test_a_long_mailbox_continues_on_the_next_node_and_no_handler_is_cut_off(cluster, traps_exits: bool) -> None:
    home, caller, _ = home_of(cluster)
    if traps_exits:
        cluster.run_on(caller, lambda: ledgers["x"].trap())
    cluster.run_on(caller, lambda: [ledgers["x"].note(number) for number in range(400)])  # eight seconds of work
    cluster.run_ms(100)
    cluster.stop(home)
    assert cluster.run_on(caller, lambda: ledgers["x"].read.within(20.0)(), 30_000) == begun == list(range(400))


def test_casts_that_have_waited_for_the_store_all_arrive(cluster: Simulation) -> None:
    caller = home_of(cluster)[1]
    cluster.run_on(caller, lambda: ledgers.supervisor.terminate("x"))
    cluster.store.away = set(cluster.names)
    cluster.run_on(caller, lambda: [ledgers["x"].note(number, bytes(60_000)) for number in range(700)] and None)
    cluster.run_ms(12_000)
    cluster.store.away = set()
    assert cluster.run_on(caller, lambda: ledgers["x"].read.within(30.0)(), 40_000) == list(range(700))


@only_without_shards
def test_casts_to_a_node_that_is_killed_are_not_repeated_and_are_logged(cluster: Simulation, caplog) -> None:
    home, caller, _ = home_of(cluster)
    cluster.run_on(caller, lambda: [ledgers["x"].note(number) for number in range(10)])
    cluster.run_ms(10)
    cluster.crash(home)
    cluster.run_ms(1_000)
    assert begun == [0] and f"10 casts to {KIND} 'x' may be lost" in caplog.text
    assert cluster.node(caller).scheduler.dropped_messages >= 10


def test_forget_ends_the_instance_on_another_node(cluster: Simulation) -> None:
    _, caller, _ = home_of(cluster)

    async def forget_and_read() -> list[Any]:
        await ledgers["x"].add("old")
        await ledgers["x"].remind(0.5)
        assert await zc.forget(KIND, "x")
        return await ledgers["x"].read()

    assert cluster.run_on(caller, forget_and_read) == []
    cluster.run_ms(7_000)
    assert rings == []


# --- retries


def lose_the_reply(cluster: Simulation, call, others_count: int = 0) -> Any:
    """Make a call whose change is committed and whose reply is lost. Return its outcome."""
    home, caller, third = home_of(cluster)
    outcomes = []

    async def ask() -> None:
        outcomes.extend(await asyncio.gather(call(), return_exceptions=True))

    async def others() -> None:
        await asyncio.gather(*(ledgers["x"].touch.once(str(number))() for number in range(others_count)))

    cluster.spawn(caller, ask)
    cluster.eventually(lambda: "1" in cluster.pids_by_id(Ledger, lambda each: str(len(each.entries))), 50, step_ms=0.05)
    cluster.cut([home], [caller])
    cluster.run_ms(50)
    assert not outcomes and saved_fields(cluster.store, KIND, "x") == {"entries": ["paid"]}
    cluster.run_on(third, others)
    cluster.crash(home)
    cluster.eventually(lambda: outcomes, 6_000)
    assert cluster.run_on(third, lambda: ledgers["x"].read()) == ["paid"]
    return outcomes[0]


def test_a_retry_gets_the_reply_of_the_first_try(cluster: Simulation) -> None:
    assert lose_the_reply(cluster, lambda: ledgers["x"].add.once("card")("paid"), REPLIES_MAX + 1) == 1


def test_a_retry_does_not_run_if_the_reply_may_have_been_dropped() -> None:
    with running(stage=Stage.NO_ROWS) as cluster:  # only such a store drops replies by their number
        cluster.run_ms(60_000)
        error = lose_the_reply(cluster, lambda: ledgers["x"].add.once("card")("paid"), REPLIES_MAX)
    assert isinstance(error, zc.NoConnectionError) and "could count twice" in error.__notes__[0]


def test_a_retry_runs_on_a_busy_worker_that_has_dropped_only_earlier_replies(cluster: Simulation) -> None:
    home, caller, _ = home_of(cluster)
    keys = map(str, range(REPLIES_MAX + 100))
    cluster.run_on(caller, lambda: asyncio.gather(*(ledgers["x"].touch.once(key)() for key in keys)))
    cluster.crash(home)
    assert cluster.run_on(caller, lambda: ledgers["x"].add.once("card")("paid")) == 1


def test_a_retry_does_not_repeat_a_change_that_came_with_a_refusal(cluster: Simulation) -> None:
    error = lose_the_reply(cluster, lambda: ledgers["x"].add.once("card")("paid", True))
    assert isinstance(error, ValueError) and "declined" in str(error)
    assert cluster.run_on(cluster.running[0], lambda: ledgers["x"].add.once("card")("paid again")) == 2


def test_a_read_only_call_is_retried_when_its_node_is_lost(cluster: Simulation) -> None:
    home, caller, _ = home_of(cluster)
    cluster.run_on(caller, lambda: ledgers["x"].add(1))
    cluster.crash(home)
    assert cluster.run_on(caller, lambda: ledgers["x"].read()) == [1]


# --- stale instances


def test_reads_of_a_settled_cluster_do_not_need_the_store(cluster: Simulation) -> None:
    home, *_ = home_of(cluster)
    cluster.run_on(home, lambda: ledgers["x"].add(1))
    cluster.store.away = set(cluster.names)
    cluster.run_ms(20_000)
    assert cluster.run_on(home, lambda: ledgers["x"].read()) == [1]


def test_in_a_partition_and_after_it_each_read_shows_the_last_write(cluster: Simulation) -> None:
    home, *others = home_of(cluster)
    cluster.cut([home], others)
    cluster.run_ms(staleness.SETTLE_S * 1000 + 3_000)
    for number in range(1, 40):
        if number == 10:
            cluster.heal()
        writer, reader = (home, others[0]) if number % 2 else (others[0], home)
        assert cluster.run_on(writer, lambda number=number: ledgers["x"].add.once(f"{number}")(0)) == number
        assert len(cluster.run_on(reader, lambda: ledgers["x"].read())) == number
        cluster.run_ms(20)


def test_an_instance_without_peers_and_store_does_not_answer(cluster: Simulation) -> None:
    home, *others = home_of(cluster)
    cluster.cut([home], others)
    cluster.store.away = {home}
    cluster.run_ms(3_000)
    cluster.run_on(others[0], lambda: ledgers["x"].add(1))
    cluster.run_ms(staleness.MISSING_S_MAX * 1000 + 10_000)
    with pytest.raises(zc.CallTimeout, match="the store cannot be reached"):
        cluster.run_on(home, lambda: ledgers["x"].read())


def test_a_paused_instance_neither_answers_nor_rings_from_its_old_state(cluster: Simulation) -> None:
    home, other, _ = home_of(cluster)
    found = []

    async def read_later() -> None:
        await asyncio.sleep(1.0)
        found.append(await ledgers["x"].read())

    cluster.run_on(home, lambda: ledgers["x"].remind(2.5))
    cluster.spawn(home, read_later)
    cluster.run_ms(10)
    cluster.stall(home)
    cluster.run_ms(1_500)
    cluster.run_on(other, lambda: ledgers["x"].remind(None))
    cluster.run_on(other, lambda: ledgers["x"].add(1))
    cluster.run_ms(1_500)
    cluster.resume(home)
    cluster.run_ms(3_000)
    assert found == [[1]] and rings == []


def test_kill_during_a_stop_leaves_no_call_unawaited(monkeypatch, recwarn) -> None:
    asked, wait_for_peers = [], WorkersSupervisor._wait_for_peers

    async def record(supervisor: WorkersSupervisor, peers: tuple[str, ...]) -> None:
        asked.extend(peers)
        await wait_for_peers(supervisor, peers)

    monkeypatch.setattr(WorkersSupervisor, "_wait_for_peers", record)
    with running() as cluster:
        cluster.stop("a", wait=False)
        cluster.eventually(lambda: len(asked) == 2, 1_000, step_ms=0.01)
        cluster.crash("a")
    del cluster
    for _ in range(3):  # finalizers keep a part of the node alive until a later collection
        gc.collect()
    assert [str(warning.message) for warning in recwarn] == []
