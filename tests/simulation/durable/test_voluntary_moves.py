"""A move whose old node keeps running interrupts nothing: a join, redistribution, and each switch of the shards."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.durable.shards.sharded_workers import join
from zmqcluster.cluster.supervisor import departures
from zmqcluster.cluster.supervisor.protocol.placement import Uniform, node_of_shard, shard_id
from zmqcluster.durable.workers.shards import shard_of
from zmqcluster.testing import Simulation

KIND, SHARDS = "test/moving", 8
WORK_S = 30.0  # far above the time of a shutdown
FINISH_S, HANDLER_S = 40.0, 50.0  # the bounds, shortened
MOVED = zc.Shutdown("redistributed")
# The number of shards before and after. If they are equal, the move is that to a node which joins.
MOVES = {
    "join": (SHARDS, SHARDS),
    "redistribute": (None, None),
    "add shards": (None, SHARDS),
    "change shards": (SHARDS, 5),
    "remove shards": (SHARDS, None),
}
joins = pytest.mark.parametrize("move", ["join", "redistribute"], indirect=True)


class Chat(zc.GenServer, durable=KIND):
    entries: list[Any] = []

    def init(self) -> None:
        self._asker: Any = None
        if zc.own_key().startswith("trapping"):
            zc.trap_exits(True)

    @zc.call
    async def think(self, entry: Any, for_s: float = WORK_S) -> None:
        Move.begun[entry] += 1
        await asyncio.sleep(for_s)
        self.entries.append(entry)

    @zc.cast
    async def ponder(self, entry: Any, for_s: float = WORK_S) -> None:
        Move.begun[entry] += 1
        await asyncio.sleep(for_s)
        self.entries.append(entry)

    @zc.call
    async def relay(self, other: str) -> None:
        await asyncio.sleep(WORK_S)
        await Move.workers[other].think("relayed", 0.0)

    @zc.call
    def wait_for_answer(self) -> Any:
        self._asker = zc.caller()
        return zc.NoReply()

    @zc.call
    def answer(self, text: str) -> None:
        self._asker.reply(text)

    @zc.call
    def remind(self) -> None:
        zc.set_alarm("alarm", 0)

    async def handle_info(self, alarm: Any) -> None:
        Move.begun[alarm.name] += 1
        await asyncio.sleep(WORK_S)
        self.entries.append(alarm.name)

    @zc.call
    def begin_research(self) -> None:
        self.research.start()

    @zc.job
    async def research(self) -> None:
        for number in range(3):
            await zc.step(f"step {number}", asyncio.sleep, WORK_S / 3)
        await self.think("job", 0.0)

    @zc.stream
    async def words(self, count: float = WORK_S) -> AsyncIterator[int]:
        number = 0
        while number < count:
            yield number
            number += 1
            await asyncio.sleep(1.0)

    @zc.call(read_only=True)
    def read(self) -> list[Any]:
        return self.entries

    @zc.call(read_only=True)
    def instance(self) -> zc.Pid:
        return zc.self()


class Move:
    """All workers run on ``a``, and ``c`` calls them. ``begin`` has them leave: to ``b``, or to another layout."""

    workers: zc.Workers[Chat]  # a handle that works on every node
    begun: Counter[Any]  # how often the handler for an entry has begun

    def __init__(self, cluster: Simulation, before: int | None, after: int | None, **options: Any) -> None:
        self.cluster, self._before, self._after, self._options = cluster, before, after, options
        self.may_have_duplicates = False
        Move.workers, Move.begun = self._workers(after), Counter()
        if before != after:
            join(cluster, "b", self._workers(before, hosts=False))
            cluster.run_ms(500)
        join(cluster, "a", self.workers)
        join(cluster, "c", self._workers(after, hosts=False))
        cluster.run_ms(4_000)

    def _workers(self, shards: int | None, *, hosts: bool = True) -> zc.Workers[Chat]:
        options = dict(self._options)
        placement = {"distribution": options.pop("distribution")} if "distribution" in options else {}
        supervisor = zc.ClusterSupervisor(KIND, hosts=hosts, redistribute=shards is None, **placement)
        return zc.Workers(Chat, shards=shards, supervisor=supervisor, **options)

    def key(self, prefix: str, homes: tuple[str, ...] = ("ab",)) -> str:
        """Return a key that moves. All such keys are in one shard. Each of ``homes`` ends with the node it goes to."""

        def is_moved(name: str, choose: Callable[[str, tuple[str, ...]], Any]) -> bool:
            full = self.cluster.full_name
            return all(choose(name, tuple(map(full, nodes))) == full(nodes[-1]) for nodes in homes)

        keys = (f"{prefix}{number}" for number in range(10_000))
        if self._before is None:
            return next(key for key in keys if is_moved(key, Uniform().choose))
        shard = next(number for number in range(SHARDS) if is_moved(shard_id(number, SHARDS), node_of_shard))
        return next(key for key in keys if shard_of(key, SHARDS) == shard)

    def add(self, name: str) -> None:
        join(self.cluster, name, self.workers)
        self.run_s(5)

    def begin(self) -> None:
        self.run_s(0.5)
        if self._before == self._after:
            self.add("b")
        else:
            self.cluster.stop("b")
            self.run_s(5)

    def run_s(self, seconds: float, step_s: float = 0.25) -> None:
        for _ in range(int(seconds / step_s)):
            self.cluster.run_ms(step_s * 1000)
            assert self.may_have_duplicates or all(len(pids) == 1 for pids in self.instances().values())

    def instances(self) -> dict[str, list[zc.Pid]]:
        return self.cluster.pids_by_id(Chat, lambda chat: chat._saved.key if hasattr(chat, "_saved") else str(id(chat)))

    def call(self, work: Callable[[], Any], on: str = "c") -> Any:
        return self.cluster.run_on(on, work, 100_000)

    def start(self, work: Callable[[], Any], on: str = "c") -> list[Any]:
        """Run ``work`` in the background. The list gets its result, or its error."""
        outcome: list[Any] = []

        async def run() -> None:
            try:
                outcome.append(await work())
            except zc.ClusterError as error:
                outcome.append(error)

        self.cluster.spawn(on, run)
        return outcome

    def stream(self, key: str, count: float = WORK_S) -> list[Any]:
        async def read() -> int:
            return len([word async for word in self.workers[key].words(count)])

        return self.start(read)

    def instance(self, key: str, on: str = "c") -> zc.Pid:
        return self.call(self.workers[key].instance, on)

    def entries(self, key: str) -> list[Any]:
        return self.call(self.workers[key].read)


@contextmanager
def moving(name: str, **options: Any) -> Iterator[Move]:
    with Simulation(1, list("abcde")) as cluster:
        yield Move(cluster, *MOVES[name], **options)


@pytest.fixture(params=MOVES)
def move(request: pytest.FixtureRequest) -> Iterator[Move]:
    with moving(request.param) as move:
        yield move


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    messages = [record.getMessage() for record in caplog.records if record.levelname in ("WARNING", "ERROR")]
    return [message for message in messages if "stays in use" not in message and "cannot connect" not in message]


# --- what finishes


@pytest.mark.parametrize("prefix", ["plain", "trapping"])
def test_running_handlers_and_streams_finish_and_then_move(move: Move, prefix: str, caplog) -> None:
    keys = {name: move.key(f"{prefix} {name}") for name in ("call", "once", "cast", "letter", "alarm", "stream")}
    chats = {name: move.workers[key] for name, key in keys.items()}
    before = {name: move.instance(key) for name, key in keys.items()}
    outcomes = [
        move.start(lambda: chats["call"].think.within(60)("call")),
        move.start(lambda: chats["once"].think.once("id").within(60)("once")),
        move.stream(keys["stream"]),
    ]
    move.call(lambda: chats["cast"].ponder("cast"))
    move.call(lambda: chats["letter"].ponder.enqueue("letter"))
    move.call(chats["alarm"].remind)
    move.begin()
    move.run_s(WORK_S)
    assert outcomes == [[None], [None], [WORK_S]]
    assert move.begun == dict.fromkeys(["call", "once", "cast", "letter", "alarm"], 1)
    for name, key in keys.items():
        assert move.entries(key) == [name] * (name != "stream")
        assert move.instance(key) != before[name]
    assert not warnings_in(caplog)


@pytest.mark.parametrize("handler_s", [0.0, 8.0])
def test_a_commit_waits_out_an_outage_of_the_store(move: Move, handler_s: float, monkeypatch) -> None:
    async def save(changes):
        raise ConnectionRefusedError("the store is down")

    key = move.key("saving")
    before = move.instance(key)
    with monkeypatch.context() as outage:
        outage.setattr(move.cluster.store, "save", save)
        outcome = move.start(lambda: move.workers[key].think.within(90)("kept", handler_s))
        move.begin()
        move.run_s(30)
    move.run_s(15)
    assert outcome == [None] and move.entries(key) == ["kept"] and move.begun == {"kept": 1}
    assert move.instance(key) != before


@pytest.mark.parametrize("sender", ["a", "c"])
def test_queued_and_later_casts_and_letters_run_once_and_in_order(move: Move, sender: str, caplog) -> None:
    """The worker is never idle, and still moves."""
    casts, letters = move.key("casts"), move.key("letters")
    before = move.instance(casts), move.instance(letters)

    async def send() -> None:
        for number in range(20):
            move.workers[casts].ponder(number, 6.0)
            await move.workers[letters].ponder.enqueue(100 + number, 6.0)
            await asyncio.sleep(0 if number < 4 else 2.0)

    move.start(send, sender)
    move.begin()
    move.run_s(70)
    assert not {pid for pids in move.instances().values() for pid in pids} & set(before)
    move.run_s(60)
    assert (move.entries(casts), move.entries(letters)) == (list(range(20)), list(range(100, 120)))
    assert set(move.begun.values()) == {1} and not warnings_in(caplog)


@joins
def test_joining_node_that_meets_a_node_without_workers_first_takes_nothing_over(move: Move) -> None:
    key = move.key("busy")
    outcome = move.start(lambda: move.workers[key].think.within(60)("call"))
    move.run_s(0.5)
    move.cluster.cut(["a"], ["b"])
    join(move.cluster, "b", move.workers)
    move.run_s(0.25)
    assert move.cluster.peers()[move.cluster.full_name("b")] == [move.cluster.full_name("c")]
    assert not move.call(
        lambda: [each for each in move.workers.supervisor.which_children() if each[1] == zc.node().name], "b"
    )
    move.cluster.heal()
    move.run_s(WORK_S)
    assert outcome == [None]


@pytest.mark.parametrize("move", ["add shards", "change shards", "remove shards"], indirect=True)
def test_joining_node_that_learns_the_layout_from_a_node_without_workers_starts_nothing(move: Move) -> None:
    move.call(move.workers[move.key("alarm")].remind)
    move.call(lambda: move.workers[move.key("letter")].ponder.enqueue("letter"))
    move.run_s(0.5)
    move.cluster.cut(["a"], ["d"])
    join(move.cluster, "d", move.workers)
    move.run_s(0.25)
    assert move.cluster.peers()[move.cluster.full_name("d")] == [move.cluster.full_name(name) for name in "bc"]
    move.cluster.heal()
    move.run_s(WORK_S)
    assert move.begun == {"alarm": 1, "letter": 1}


@joins
def test_joining_node_that_meets_another_joining_node_first_takes_nothing_over(move: Move) -> None:
    move.add("b")
    outcomes = [move.start(partial(move.workers[f"busy {number}"].think.within(60), number)) for number in range(30)]
    move.run_s(0.5)
    move.cluster.cut(["a"], ["d", "e"])
    move.cluster.cut(["b", "c"], ["e"])
    for name in "de":
        join(move.cluster, name, move.workers)
        move.run_s(0.25)
    assert move.cluster.peers()[move.cluster.full_name("e")] == [move.cluster.full_name("d")]
    move.cluster.heal()
    move.run_s(WORK_S)
    assert outcomes == [[None]] * 30


def test_other_keys_move_at_once_however_many_are_busy(move: Move) -> None:
    busy, idle = [move.key(f"busy {number} ") for number in range(60)], move.key("idle")
    outcomes = [move.stream(key) for key in busy]
    move.run_s(1)
    before = move.instance(idle)
    move.begin()
    assert move.call(move.workers[idle].instance.within(0.1)) != before
    move.run_s(WORK_S)
    assert outcomes == [[WORK_S]] * len(busy)


def test_key_with_an_open_stream_is_served_by_its_old_instance(move: Move) -> None:
    key = move.key("stream")
    before, outcome = move.instance(key), move.stream(key)
    move.begin()
    for name in move.cluster.running:
        move.call(partial(move.workers[key].ponder, f"cast of {name}", 0.0), name)
        assert move.instance(key, name) == before
        move.call(partial(move.workers[key].ponder.enqueue, f"letter of {name}", 0.0), name)
        move.run_s(0.5)
    later = move.stream(key)
    assert move.entries(key) == [f"{what} of {name}" for name in move.cluster.running for what in ("cast", "letter")]
    move.run_s(WORK_S + 1)
    assert outcome == later == [WORK_S] and move.instance(key) != before


def test_deferred_reply_is_given_by_a_later_call(move: Move) -> None:
    chat = move.workers[move.key("asked")]
    outcome = move.start(chat.wait_for_answer.within(60))
    move.begin()
    move.run_s(10)
    move.call(lambda: chat.answer("yes"))
    move.run_s(1)
    assert outcome == ["yes"]


def test_busy_handler_calls_idle_and_busy_keys_of_its_own_shard(move: Move) -> None:
    idle, streaming = move.key("idle"), move.key("streaming")
    outcomes = [
        move.start(partial(move.workers[move.key(f"to {key}")].relay.within(60), key)) for key in (idle, streaming)
    ]
    outcomes.append(move.stream(streaming, 2 * WORK_S))
    move.begin()
    move.run_s(2 * WORK_S)
    assert outcomes == [[None], [None], [2 * WORK_S]]
    assert move.entries(idle) == move.entries(streaming) == ["relayed"]


@pytest.mark.parametrize("stream_s", [0, 15])
def test_job_resumes_after_its_worker_has_moved(move: Move, stream_s: int) -> None:
    key = move.key("job")
    move.call(move.workers[key].begin_research)
    move.stream(key, stream_s)
    move.begin()
    move.run_s(WORK_S + 15)
    assert move.begun["job"] == 1 and move.entries(key) == ["job"]


class Plain(zc.GenServer):
    @zc.call
    async def think(self) -> str:
        await asyncio.sleep(WORK_S)
        return zc.node().name


def test_child_that_is_not_durable_answers_its_queued_calls_before_it_moves() -> None:
    supervisor = zc.ClusterSupervisor("plain", redistribute=True)
    with Simulation(1, ["a", "b"]) as cluster:
        a, b = map(cluster.full_name, "ab")
        child = next(name for name in map(str, range(100)) if Uniform().choose(name, (a, b)) == b)
        join(cluster, "a", supervisor)
        plain, answers = cluster.run_on("a", lambda: supervisor.ensure(child, Plain)), []

        async def ask() -> None:
            answers.append(await plain.think.within(100)())

        for _ in range(3):
            cluster.spawn("a", ask)
        join(cluster, "b", supervisor)
        cluster.run_ms(3 * WORK_S * 1000 + 1_000)
        assert answers == [a] * 3
        assert cluster.at("a", lambda: supervisor.where(child)).node == b


# --- the bounds


@pytest.fixture
def short_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(departures, "FINISH_S", FINISH_S)
    monkeypatch.setattr(departures, "HANDLER_S", HANDLER_S)


def test_endless_stream_ends_at_the_bound_but_not_the_handler_then(move: Move, short_bounds, caplog) -> None:
    key = move.key("endless")
    before, outcome = move.instance(key), move.stream(key, float("inf"))
    move.begin()
    move.run_s(FINISH_S - 15)
    assert not outcome and not warnings_in(caplog)
    move.call(lambda: move.workers[key].think.within(60)("last"))
    move.run_s(2)
    assert isinstance(outcome[0], zc.ServerExited) and outcome[0].reason == MOVED
    (warning,) = warnings_in(caplog)
    assert repr(key) in warning and "this ends its streams" in warning
    assert move.entries(key) == ["last"] and move.instance(key) != before


def test_endless_handler_is_interrupted_at_its_bound(move: Move, short_bounds, caplog) -> None:
    key = move.key("endless")
    outcome = move.start(lambda: move.workers[key].think.within(None)("never", 1e6))
    move.begin()
    move.call(lambda: move.workers[key].ponder("queued", 0.0))
    move.run_s(FINISH_S + HANDLER_S - 10)
    assert not outcome
    move.run_s(20)
    assert isinstance(outcome[0], zc.ServerExited) and outcome[0].reason == MOVED
    (warning,) = warnings_in(caplog)
    assert "this ends its running handler" in warning and move.entries(key) == ["queued"]


# --- what happens meanwhile


def test_graceful_stop_of_the_old_node_has_its_usual_time(move: Move) -> None:
    streaming, short = move.key("streaming"), move.key("short")
    stream, call = (
        move.stream(streaming, float("inf")),
        move.start(lambda: move.workers[short].think.within(60)(1, 13.0)),
    )
    move.begin()
    move.add("d")
    began_ms = move.cluster.loop.now_ms
    move.cluster.stop("a")
    assert move.cluster.loop.now_ms - began_ms < 5_000
    move.run_s(2)
    assert isinstance(stream[0], zc.ServerExited) and call == [None] and move.entries(short) == [1]


@joins
def test_last_node_does_not_wait_for_a_stream_when_it_stops(move: Move) -> None:
    outcome = move.stream(move.key("streaming"), float("inf"))
    move.begin()
    move.cluster.stop("b")
    began_ms = move.cluster.loop.now_ms
    move.cluster.stop("a")
    assert move.cluster.loop.now_ms - began_ms < 5_000
    move.run_s(2)
    assert isinstance(outcome[0], zc.ServerExited)


@joins
def test_key_starts_on_the_new_node_when_the_old_one_is_killed(move: Move) -> None:
    key = move.key("killed")
    outcome = move.start(lambda: move.workers[key].think.once("id").within(100)("once"))
    move.begin()
    move.cluster.crash("a")
    move.run_s(WORK_S + 5)
    assert outcome == [None] and move.entries(key) == ["once"]


@joins
@pytest.mark.parametrize("end", ["crash", "stop"])
def test_work_finishes_when_the_new_node_goes_and_comes_again(move: Move, end: str) -> None:
    key, idle = move.key("stream"), move.key("idle")
    before, outcome = move.instance(key), move.stream(key)
    move.begin()
    getattr(move.cluster, end)("b")
    move.run_s(3)
    assert move.instance(key) == before and move.instance(idle).node == before.node
    move.cluster.restart("b")
    move.run_s(8)
    assert move.instance(key) == before and move.instance(idle).node != before.node
    move.run_s(WORK_S)
    assert outcome == [WORK_S] and move.instance(key).node != before.node


def test_child_stays_if_its_new_node_has_gone_when_it_has_finished() -> None:
    with moving("redistribute") as move:
        key = move.key("stream")
        before, outcome = move.instance(key), move.stream(key)
        move.begin()
        move.cluster.stop("b")
        move.run_s(WORK_S)
        assert outcome == [WORK_S] and move.instance(key) == before


@joins
def test_work_finishes_through_a_second_move(move: Move) -> None:
    key = move.key("stream", ("ab", "abd"))
    before, outcome = move.instance(key), move.stream(key)
    move.begin()
    move.add("d")
    assert move.instance(key, "d") == before
    move.run_s(WORK_S)
    assert outcome == [WORK_S] and move.instance(key).node == move.cluster.full_name("d")


@joins
@pytest.mark.parametrize("sides", [("a", "bc"), ("ac", "b")], ids=["old node", "new node"])
def test_one_instance_is_left_after_a_partition(move: Move, sides: tuple[str, str]) -> None:
    key = move.key("stream")

    async def read() -> None:
        async for _ in move.workers[key].words(float("inf")):
            pass

    move.start(read, "a")
    move.begin()
    move.may_have_duplicates = True
    move.cluster.cut(*map(list, sides))
    move.run_s(10)
    assert move.instance(key, "b") != move.instance(key, "a")
    move.cluster.heal()
    move.run_s(8)
    move.may_have_duplicates = False
    move.run_s(1)  # no change has made one of them stale yet
    for name in "abc":
        move.call(partial(move.workers[key].think, name, 0.0), name)
    move.run_s(1)
    assert move.entries(key) == list("abc")


@pytest.mark.parametrize("name", ["join", "redistribute"])
def test_worker_stops_when_its_old_node_loses_the_quorum(name: str) -> None:
    with moving(name, distribution=zc.UniformQuorum(None)) as move:
        key = move.key("busy")
        outcome = move.start(lambda: move.workers[key].think.within(None)("never", 1e6), "a")
        move.begin()
        move.run_s(5)
        assert not outcome
        move.cluster.cut(["a"], ["b", "c"])
        move.run_s(10)
        assert outcome[0].reason == zc.Shutdown("no quorum") and move.entries(key) == []


def test_forget_ends_a_worker_that_has_stayed(move: Move) -> None:
    key = move.key("forgotten")
    move.call(lambda: move.workers[key].think("old", 0.0))
    outcome = move.stream(key)
    move.begin()
    assert move.call(lambda: zc.forget(KIND, key))
    move.run_s(2)
    assert isinstance(outcome[0], zc.ServerExited) and move.entries(key) == []


@pytest.mark.parametrize("name", ["join", "redistribute"])
def test_max_awake_does_not_end_a_worker_that_has_stayed(name: str) -> None:
    with moving(name, max_awake=1) as move:
        outcome = move.stream(move.key("stream"))
        move.begin()
        move.call(lambda: move.workers.start_many(map(str, range(20))))
        move.run_s(WORK_S)
        assert outcome == [WORK_S]
