"""A stale instance changes, deletes and confirms nothing, and a commit whose answer was lost is never repeated."""

import asyncio
from collections.abc import Iterator

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, instance_of
from zmqcluster.durable.commit.staleness import MISSING_S_MAX, SETTLE_S
from zmqcluster.durable.state.state_format import decode_state
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Change, Key, RevisionsWentBack
from zmqcluster.testing import Simulation
from zmqcluster.testing.simulated_network import short_name

KIND = "test fenced wallets"
ADA = Key(KIND, "ada")
pytestmark = [both_layouts, pytest.mark.usefixtures("quiet")]


class Store(MemoryStore):
    """Its next commit can wait before it is applied, and lose its answer. The nodes ``away`` do not reach it."""

    def __init__(self) -> None:
        super().__init__(delay_s=0.001)
        self.away: set[str] = set()
        self.checks_count = 0
        self.deletion_delay_s = 0.0
        self.answer_lost_after_s: float | None = None
        self.errors: list[Exception] = []  # of the commits after the lost answer

    async def save(self, changes):
        self._reach()
        if self.errors and self.answer_lost_after_s is None:
            raise self.errors.pop()
        if any(change.state is None for change in changes):
            await asyncio.sleep(self.deletion_delay_s)
        answers = await super().save(changes)
        if (after_s := self.answer_lost_after_s) is not None:
            self.answer_lost_after_s = None
            await asyncio.sleep(after_s)
            raise ConnectionError("no answer")
        return answers

    async def check(self, changes):
        self._reach()
        self.checks_count += 1
        return await super().check(changes)

    def _reach(self):
        if short_name(zc.node().name) in self.away:
            raise ConnectionError("away")

    def coins(self):
        state = self._row(ADA)[1].state
        return None if state is None else decode_state(state)["coins"]

    def write_from_outside(self, coins):
        assert self._save(Change(ADA, "outside", self._row(ADA)[1].revision, 1, zc.encode({"coins": coins})))


class Wallet(zc.GenServer, durable=KIND):
    init_s = 0.0
    traps_exits = False
    closes_in_init = False
    coins: list[str] = []

    async def init(self) -> None:
        zc.trap_exits(self.traps_exits)
        await asyncio.sleep(self.init_s)
        if self.closes_in_init and len(self.coins) == 1:
            await zc.forget(KIND, zc.own_key())

    @zc.call
    def put(self, coin: str) -> list[str]:
        self.coins.append(coin)
        return self.coins

    @zc.cast
    def drop(self, coin: str) -> None:
        self.coins.append(coin)

    @zc.call(read_only=True)
    def read(self) -> list[str]:
        return self.coins

    @zc.call
    async def confirmed(self, coin: str = "") -> list[str]:
        await zc.saved()
        if coin:
            await asyncio.sleep(1)
            self.coins.append(coin)
        return self.coins

    @zc.call
    async def close(self, how: str = "handler") -> bool:
        """Forget a wallet that has nothing but its first coin."""
        if len(self.coins) > 1:
            return False
        if how == "job":
            self.close_later.start()
            return True
        forgetting = zc.forget(KIND, zc.own_key())
        return (await asyncio.gather(forgetting))[0] if how == "task" else await forgetting

    @zc.call
    async def close_in_task(self, after_s: float) -> None:
        if len(self.coins) == 1:
            await asyncio.sleep(after_s)
            await asyncio.wait_for(asyncio.ensure_future(zc.forget(KIND, zc.own_key())), 60)

    @zc.call
    async def close_twice(self) -> list[bool]:
        first = await zc.forget(KIND, zc.own_key())
        await asyncio.sleep(1)
        return [first, await zc.forget(KIND, zc.own_key())]

    @zc.job
    async def close_later(wallet: Wallet) -> None:
        await asyncio.sleep(1)
        if len(wallet_seen.pop(0) if wallet_seen else await wallet.read()) <= 1:
            await zc.forget(KIND, zc.own_key())


wallet_seen: list[list[str]] = []  # what the first attempt of the job has read
wallets = zc.Workers(Wallet)


async def main() -> None:
    await zc.Supervisor.start_link([wallets])
    await zc.forever()


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    """Three nodes that have settled, and a wallet with one coin."""
    with Simulation(1, 3, store=Store()) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(1000 * SETTLE_S + 2_000)
        simulation.run_on("a", lambda: wallets["ada"].put("first"))
        yield simulation


def home_first(cluster: Simulation) -> list[str]:
    home = short_name(instance_of(cluster, wallets, "ada").node)
    return sorted(cluster.names, key=lambda name: name != home)


def begin(cluster: Simulation, node: str, method, *arguments) -> list[object]:
    """Call without waiting; return a list that gets the reply or the error."""
    outcome = []

    async def call() -> None:
        try:
            outcome.append(await method.within(60)(*arguments))
        except zc.ClusterError as error:
            outcome.append(error)

    cluster.spawn(node, call)
    return outcome


# --- deletions


@pytest.mark.parametrize("how", ["handler", "task"])
def test_a_worker_forgets_itself(cluster: Simulation, how: str) -> None:
    if how == "task":  # it is told to stop before its handler can reply
        with pytest.raises(zc.ServerExited):
            cluster.run_on("a", lambda: wallets["ada"].close(how))
    else:
        assert cluster.run_on("a", lambda: wallets["ada"].close(how))
    assert cluster.store.coins() is None and cluster.run_on("b", wallets["ada"].read) == []


@pytest.mark.parametrize("how", ["handler", "task"])
def test_a_stale_worker_that_forgets_itself_deletes_nothing(cluster: Simulation, how: str) -> None:
    home, *others = home_first(cluster)
    cluster.cut([home], others)
    cluster.run_ms(3_000)
    cluster.run_on(others[0], lambda: wallets["ada"].put("second"))
    assert cluster.run_on(home, lambda: wallets["ada"].close(how)) is False
    assert cluster.store.coins() == ["first", "second"]


@pytest.mark.parametrize("after_s", [0, 7], ids=["at once", "after the periodic check"])
def test_the_task_of_a_stale_worker_that_traps_exits_deletes_nothing(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch, after_s: float
) -> None:
    monkeypatch.setattr(Wallet, "traps_exits", True)
    cluster.run_on("a", lambda: zc.forget(KIND, "ada"))
    cluster.run_on("a", lambda: wallets["ada"].put("first"))
    cluster.store.write_from_outside(["first", "second"])
    outcome = begin(cluster, "a", wallets["ada"].close_in_task, after_s)
    cluster.run_ms(20_000)
    assert outcome and cluster.store.coins() == ["first", "second"]


def test_a_worker_that_has_forgotten_itself_replies_despite_further_deletions(cluster: Simulation) -> None:
    home = home_first(cluster)[0]
    closed = begin(cluster, "a", wallets["ada"].close_twice)
    cluster.run_ms(500)
    assert cluster.run_on(home, lambda: zc.forget(KIND, "ada")) is False
    cluster.run_ms(1_000)
    assert closed == [[True, False]]


@pytest.mark.parametrize("position", [0, 1], ids=["on its node", "on another"])
def test_a_handler_that_forget_interrupts_does_not_run_again(cluster: Simulation, position: int) -> None:
    node = home_first(cluster)[position]
    outcome = begin(cluster, "a", wallets["ada"].confirmed, "slow")
    cluster.run_ms(500)
    assert cluster.run_on(node, lambda: zc.forget(KIND, "ada"))
    cluster.run_ms(3_000)
    assert isinstance(outcome[0], zc.ServerExited) and cluster.store.coins() is None


def test_a_call_is_retried_if_a_stale_worker_forgets_itself_in_init(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Wallet, "init_s", 1.0)
    monkeypatch.setattr(Wallet, "closes_in_init", True)
    cluster.store.write_from_outside(["first"])  # the next change restarts it
    outcome = begin(cluster, "a", wallets["ada"].put, "third")
    cluster.run_ms(500)
    cluster.store.write_from_outside(["first", "second"])
    cluster.run_ms(5_000)
    assert outcome == [["first", "second", "third"]]


def test_the_job_of_a_stale_worker_deletes_nothing(cluster: Simulation) -> None:
    wallet_seen[:] = [["first"]]
    cluster.run_on("a", lambda: wallets["ada"].close("job"))
    revision, version, state = cluster.store.rows[ADA][1]
    newer = zc.encode(zc.decode(state) | {"coins": ["first", "second"]})
    cluster.store._save(Change(ADA, "successor", revision, version, newer))
    cluster.run_ms(20_000)
    assert not wallet_seen and cluster.store.coins() == ["first", "second"]


def test_a_job_forgets_its_worker(cluster: Simulation) -> None:
    cluster.run_on("a", lambda: wallets["ada"].close("job"))
    cluster.run_ms(2_000)
    assert cluster.store.coins() is None and cluster.run_on("b", wallets["ada"].read) == []


def test_a_slow_deletion_is_refused_if_the_successor_commits_first(cluster: Simulation) -> None:
    home, *others = home_first(cluster)
    cluster.cut([home], others)
    cluster.run_ms(3_000)
    cluster.store.deletion_delay_s = 2.0
    closed = begin(cluster, home, wallets["ada"].close)
    cluster.run_ms(500)
    cluster.run_on(others[0], lambda: wallets["ada"].put("second"))
    cluster.run_ms(3_000)
    assert closed == [False] and cluster.store.coins() == ["first", "second"]


def test_a_deletion_waits_out_an_outage_and_a_lost_answer(cluster: Simulation) -> None:
    cluster.store.away, cluster.store.answer_lost_after_s = set(cluster.names), 6.0
    closed = begin(cluster, "a", wallets["ada"].close)
    cluster.run_ms(3_000)
    cluster.store.away = set()
    cluster.run_ms(10_000)
    assert closed == [True] and cluster.store.coins() is None


def test_a_deletion_whose_answer_was_lost_is_not_repeated_on_the_next_life(cluster: Simulation) -> None:
    cluster.store.answer_lost_after_s = 2.0
    closed = begin(cluster, "a", wallets["ada"].close)
    cluster.run_ms(1_000)
    cluster.store.write_from_outside(["of the next life"])
    cluster.run_ms(3_000)
    assert isinstance(closed[0], zc.ServerExited) and cluster.store.coins() == ["of the next life"]


def test_forget_from_outside_deletes_although_the_local_instance_is_stale(cluster: Simulation) -> None:
    home = home_first(cluster)[0]
    begin(cluster, home, wallets["ada"].confirmed, "slow")
    cluster.run_ms(100)
    cluster.store.write_from_outside(["newer"])
    assert cluster.run_on(home, lambda: zc.forget(KIND, "ada")) and cluster.store.coins() is None


@pytest.mark.parametrize("after_ms", [0.5, 1.5, 2.5, 500])
def test_forget_reaches_a_worker_that_is_starting(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch, after_ms: float
) -> None:
    monkeypatch.setattr(Wallet, "init_s", 1.0)
    cluster.store._save(Change(Key(KIND, "bob"), "earlier", 0, 1, zc.encode({"coins": ["old"]})))
    begin(cluster, "a", wallets["bob"].read)
    cluster.run_ms(after_ms)
    assert cluster.run_on("b", lambda: zc.forget(KIND, "bob"))
    assert cluster.run_on("b", wallets["bob"].read) == []


# --- lost answers


@pytest.mark.parametrize("is_cast", [False, True])
def test_a_stop_after_a_lost_answer_repeats_nothing(cluster: Simulation, is_cast: bool) -> None:
    home, one, two = home_first(cluster)
    cluster.store.answer_lost_after_s = 10.0
    if is_cast:
        cluster.spawn(one, wallets["ada"].drop, "payment")
    else:
        begin(cluster, one, wallets["ada"].put, "payment")
    cluster.run_ms(100)

    async def traffic() -> None:
        for _ in range(100):
            await asyncio.sleep(0.1)
            wallets["ada"].drop("other")
            cluster.store.away = {home} if cluster.store.coins()[-1] == "payment" else set()

    cluster.spawn(two, traffic)
    cluster.stop(home)
    cluster.run_ms(30_000)
    assert cluster.store.coins().count("payment") == 1


@pytest.mark.parametrize("error", [RevisionsWentBack("a row is gone"), zc.ConfigError("no rights")])
def test_an_error_after_a_lost_answer_leaves_the_outcome_unknown(cluster: Simulation, error: Exception) -> None:
    cluster.store.answer_lost_after_s, cluster.store.errors = 1.0, [error]
    outcome = begin(cluster, "a", wallets["ada"].put, "payment")
    cluster.run_ms(3_000)
    assert isinstance(outcome[0], zc.ServerExited) and cluster.store.coins() == ["first", "payment"]


def test_a_call_behind_a_lost_answer_is_retried(cluster: Simulation) -> None:
    cluster.store.answer_lost_after_s = 1.0
    unknown = begin(cluster, "a", wallets["ada"].put, "unknown")
    cluster.run_ms(100)
    later = begin(cluster, "a", wallets["ada"].put, "later")
    cluster.store.write_from_outside(["first", "unknown", "outside"])
    cluster.run_ms(3_000)
    assert isinstance(unknown[0], zc.ServerExited) and later == [["first", "unknown", "outside", "later"]]


@pytest.mark.parametrize("outage_s", [5.5, 6.5, 8.0, 10.0])
def test_a_caller_reads_its_write_after_a_stop_in_an_outage(cluster: Simulation, outage_s: float) -> None:
    home, one, _ = home_first(cluster)
    cluster.store.away, reads = {home}, []

    async def write_and_read() -> None:
        asyncio.get_running_loop().call_later(outage_s, cluster.store.away.clear)
        await wallets["ada"].put.once("second").within(60)("second")
        reads.append(await wallets["ada"].read.within(60)())

    async def keep_awake() -> None:
        for _ in range(100):
            await asyncio.gather(wallets["ada"].read.within(0.1)(), asyncio.sleep(0.1), return_exceptions=True)

    cluster.spawn(one, write_and_read)
    cluster.run_ms(100)
    cluster.spawn(one, keep_awake)
    cluster.stop(home)
    cluster.run_ms(20_000)
    assert reads == [["first", "second"]]


def test_a_killed_instance_acknowledges_nothing(cluster: Simulation) -> None:
    """Another node may load the state before its last change is committed."""
    home = home_first(cluster)[0]
    cluster.store.away = {home}
    outcome = begin(cluster, "a", wallets["ada"].put, "late")
    cluster.run_ms(100)
    pid = instance_of(cluster, wallets, "ada")
    cluster.run_on(home, lambda: zc.exit(pid, zc.Kill()))
    cluster.store.away = set()
    cluster.run_ms(3_000)
    assert isinstance(outcome[0], zc.ServerExited) and cluster.store.coins() == ["first", "late"]


# --- reads


def test_saved_confirms_a_read(cluster: Simulation) -> None:
    cluster.store.write_from_outside(["newer"])
    assert cluster.run_on("a", wallets["ada"].read) == ["first"]
    assert cluster.run_on("a", wallets["ada"].confirmed) == ["newer"]


def test_a_change_after_a_confirmed_read_is_retried_if_it_is_refused(cluster: Simulation) -> None:
    outcome = begin(cluster, "a", wallets["ada"].confirmed, "mine")
    cluster.run_ms(500)
    cluster.store.write_from_outside(["newer"])
    cluster.run_ms(3_000)
    assert outcome == [["newer", "mine"]]


@pytest.mark.parametrize("how", ["silent", "closed", "killed and restarted", "stopped and restarted"])
def test_no_read_is_stale_in_a_partition(cluster: Simulation, how: str) -> None:
    if how.endswith("restarted"):
        cluster.crash("b") if how.startswith("killed") else cluster.stop("b")
        cluster.run_ms(2000 * SETTLE_S)
    cluster.cut("b", "ac", one_way=how == "closed")
    if how.endswith("restarted"):
        cluster.restart("b")
    cluster.run_ms(6_000)
    for second in range(30):
        for writer, reader in ("ab", "ba"):
            coins = cluster.run_on(writer, lambda: wallets["ada"].put(str(second)))  # noqa: B023
            assert cluster.run_on(reader, wallets["ada"].read) == coins
        cluster.run_ms(1_000)


def test_reads_are_confirmed_until_a_missing_node_is_back_or_gone(cluster: Simulation) -> None:
    def are_confirmed() -> bool:
        before = cluster.store.checks_count
        for _ in range(10):
            cluster.run_on(home, wallets["ada"].read)
        return cluster.store.checks_count - before >= 10

    home, other, _ = home_first(cluster)
    assert not are_confirmed()
    for ends_by_itself in (False, True):
        cluster.crash(other)
        cluster.run_ms(3000 * SETTLE_S)
        assert are_confirmed()
        if not ends_by_itself:
            cluster.restart(other)
        cluster.run_ms(1000 * (MISSING_S_MAX if ends_by_itself else SETTLE_S + 1))
        assert not are_confirmed()


# --- the end of a node during an outage


def test_programs_of_a_simulated_node_share_one_wait_for_the_store(cluster: Simulation) -> None:
    async def read_later() -> None:
        await asyncio.sleep(20)
        reads.append(await wallets["ada"].read())

    home, other, _ = home_first(cluster)
    cluster.store.away, reads = {home}, []
    for number in range(15):
        begin(cluster, home, wallets["ada"].put, str(number))
    cluster.run_ms(100)
    cluster.spawn(other, read_later)
    cluster.stop(home)
    assert reads == [["first"]]


def test_a_node_that_is_stopped_by_force_ends_its_workers_beside_other_nodes(cluster: Simulation) -> None:
    async def ignore_the_stop() -> None:
        zc.trap_exits(True)
        while True:
            await zc.receive()

    home, other, _ = home_first(cluster)
    cluster.run_on(home, lambda: wallets["ada"].drop.enqueue("letter"))
    cluster.run_ms(100)
    cluster.store.away = {home}
    cluster.run_on(home, lambda: wallets["ada"].drop("unsaved"))  # the stop of the workers waits for it
    cluster.spawn(home, ignore_the_stop)
    cluster.run_ms(100)
    cluster.stop(home)
    assert cluster.run_on(other, wallets["ada"].read) == ["first", "letter"]
