"""A worker with unsaved attributes restarts when a refused call has changed its state, and nobody else notices."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, instance_of
from zmqcluster.otp.state_machine import Answer, Called, Keep, Next, Postpone, Received, Told
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts

counts: Counter[str] = Counter()


class Hall(zc.GenServer, durable="restart after refusal.halls"):
    seats: list[str] = []
    notes: list[object] = []

    def init(self) -> None:
        counts["init"] += 1
        self._taken = set(self.seats)
        IN_INIT.get(zc.own_key(), lambda _: None)(self)

    def terminate(self, reason: object) -> None:
        counts["terminate"] += 1
        self.seats = [*self.seats, *(self._taken - set(self.seats))]

    @zc.call(raises=ValueError)
    def book(self, seats: str) -> None:
        for seat in seats:
            if seat in self._taken:
                raise ValueError(seat)
            self.seats.append(seat)
            self._taken.add(seat)

    @zc.call(raises=ValueError)
    async def book_slowly(self, seats: str) -> None:
        await asyncio.sleep(1.5)
        Hall.book.function(self, seats)

    @zc.cast
    def note(self, note: object) -> None:
        self.notes.append(note)

    def handle_info(self, message: object) -> None:
        self.notes.append(str(message) if isinstance(message, zc.Alarm) else message)

    @zc.call
    def tie(self, name: str) -> None:
        TIES[name](self)

    @zc.call(read_only=True)
    def read(self) -> tuple[str, list[object], zc.Pid]:
        return "".join(self.seats), self.notes, zc.self()

    @zc.call
    def queue_up(self) -> zc.NoReply:
        self._waiting = zc.caller()
        return zc.NoReply()

    @zc.call
    def call_up(self) -> None:
        zc.reply(self._waiting, "your turn")

    @zc.stream
    async def count(self) -> AsyncIterator[int]:
        for number in range(3):
            yield number
            await asyncio.sleep(1)

    @zc.job
    async def rehearse(hall: Hall) -> int:
        async def play() -> None:
            counts["step"] += 1
            await asyncio.sleep(2)

        await zc.step("play", play)
        for number in range(5):
            with pytest.raises(ValueError, match="A"):
                await zc.step(f"book {number}", hall.book, "JA")
        await zc.step("book", hall.book, "J")
        return zc.current_job().attempt


async def watch(hall: Hall | None = None) -> None:
    await asyncio.sleep(100)


halls = zc.Workers(Hall, max_restarts=0)
news, groups = zc.PubSub("news"), zc.Groups("groups")
TIES = {
    "subscription": lambda _: news.subscribe("topic"),
    "group": lambda _: groups.join("halls"),
    "name": lambda _: zc.register("main hall", zc.self()),
    "timer": lambda _: zc.send_after(1, zc.self(), "tick"),  # which has fired when the slow call is refused
    "monitor": lambda _: zc.monitor(zc.spawn(watch)),
    "linked task": lambda _: zc.spawn_link(watch),
    "asyncio task": lambda hall: asyncio.create_task(watch(hall)),
}
IN_INIT = {
    "subscriber": TIES["subscription"],
    "alarm": lambda _: zc.set_alarm("report", every_s=10),
}


@pytest.fixture
async def hall(node, shards, caplog):
    counts.clear()
    await zc.Supervisor.start_link([news, groups, halls])
    await halls["x"].book("A")
    yield halls["x"]
    assert not caplog.get_records("call")


async def refuse(book, seats: str = "BA") -> None:
    with pytest.raises(ValueError, match="A"):
        await book(seats)


@pytest.mark.parametrize("key", [None, "key"])
@pytest.mark.parametrize("method", ["book", "book_slowly"])
async def test_a_cache_forgets_the_refused_change(hall, method, key):
    book = getattr(hall, method)
    await refuse(book.once(key) if key else book, "CBA")
    await hall.book("B")
    assert (await hall.read())[0] == "AB"  # ``terminate`` has not saved the seat C
    assert counts == {"init": 2, "terminate": 1}


async def test_a_refusal_before_any_change_restarts_nothing(hall):
    await refuse(hall.book, "AB")
    await hall.read()
    assert counts == {"init": 1}


async def test_a_worker_without_unsaved_attributes_keeps_running(hall, monkeypatch):
    monkeypatch.setattr(Hall, "init", lambda _: None)
    monkeypatch.setattr(Hall, "_taken", {"A"}, raising=False)
    *_, pid = await halls["bare"].read()
    await refuse(halls["bare"].book)
    assert await halls["bare"].read() == ("", [], pid)


async def test_a_rush_of_refusals_keeps_the_order_of_the_calls_and_casts(hall):
    began_s = asyncio.get_running_loop().time()
    calls = []
    for number in range(200):
        calls += [asyncio.ensure_future(hall.book(seats)) for seats in (chr(200 + number) + "A", chr(200 + number))]
        await asyncio.sleep(0)
        hall.note(number)
    answers = await asyncio.gather(*calls, return_exceptions=True)
    assert [type(each) for each in answers] == [ValueError, type(None)] * 200
    assert (await hall.read())[:2] == ("A" + "".join(map(chr, range(200, 400))), list(range(200)))
    assert asyncio.get_running_loop().time() - began_s < 1  # in virtual time: no backoff


async def test_waiting_messages_that_nobody_would_send_again_are_handled(hall):
    *_, pid = await hall.read()
    refused = asyncio.ensure_future(refuse(hall.book_slowly))
    await asyncio.sleep(0.1)
    zc.send(pid, "message")
    Hall.at(pid).note("cast")
    seats, notes, next_pid = await Hall.at(pid).read()
    await refused
    assert (seats, notes) == ("A", ["message", "cast"])
    assert (next_pid, counts["init"]) == (pid, 2)


async def test_a_call_by_pid_or_name_finds_the_worker_at_any_moment(hall):
    *_, pid = await hall.read()
    for _ in range(5):
        await refuse(hall.book)
        for place in pid, halls.names.via("x"):
            assert await Hall.at(place).read() == ("A", [], pid)
    assert counts["init"] == 6


async def test_waiting_calls_fail_at_once_if_init_fails(hall, monkeypatch, caplog):
    monkeypatch.setattr(Hall, "init", lambda _: 1 / 0)
    answers = await asyncio.gather(hall.book("BA"), hall.read.within(60)(), return_exceptions=True)
    assert [type(each) for each in answers] == [ValueError, zc.StartFailed]
    caplog.clear()


async def test_a_subscriber_misses_no_broadcast(hall):
    subscriber = halls["subscriber"]
    await subscriber.book("A")
    for number in range(30):
        await refuse(subscriber.book, chr(200 + number) + "A")
        news.broadcast("topic", number)
    assert (await subscriber.read())[:2] == ("A", list(range(30)))


@pytest.mark.parametrize("tie", TIES)
async def test_what_init_would_lose_or_repeat_prevents_the_restart(hall, tie):
    await hall.tie(tie)
    await refuse(hall.book_slowly)
    assert ((await hall.read())[0], counts["init"]) == ("A", 1)
    await asyncio.sleep(100)  # until the tasks have ended


async def test_restarts_do_not_postpone_the_alarm_of_init(hall):
    await halls["alarm"].book("A")
    for _ in range(5):
        await asyncio.sleep(5.1)
        await refuse(halls["alarm"].book)
    assert (len((await halls["alarm"].read())[1]), counts["init"]) == (2, 7)


async def test_each_of_many_letters_finds_a_fresh_cache(hall, caplog):
    class Agent(zc.GenServer, durable="restart after refusal.agents"):
        orders: int = 0

        @zc.call
        def order(self) -> None:
            for number in range(300):
                halls["x"].book.on_commit(chr(200 + number) + "A")
                halls["x"].book.on_commit(chr(200 + number))

    await zc.Supervisor.start_link([agents := zc.Workers(Agent)])
    await agents["x"].order()
    await asyncio.sleep(10)
    assert len((await hall.read())[0]) == 301
    caplog.clear()


async def test_a_deferred_reply_prevents_the_restart(hall):
    waiting = asyncio.ensure_future(hall.queue_up())
    await asyncio.sleep(0.1)
    await refuse(hall.book)
    await hall.call_up()
    assert await waiting == "your turn"
    assert ((await hall.read())[0], counts) == ("A", {"init": 1})


async def test_a_stream_prevents_the_restart(hall):
    numbers = []
    async for number in hall.count():
        numbers.append(number)
        if not number:
            await refuse(hall.book)
    assert numbers == [0, 1, 2]
    assert ((await hall.read())[0], counts) == ("A", {"init": 1})


async def test_a_server_that_is_no_worker_keeps_running(hall):
    server = await Hall.start_link(name="by hand")
    await server.book("A")
    await refuse(server.book)
    assert await server.read() == ("A", [], server.pid)


async def test_a_job_runs_on_through_the_restarts(hall):
    result = asyncio.ensure_future(hall.rehearse.result(await hall.rehearse.start()))
    await asyncio.sleep(1)
    await refuse(hall.book)
    assert await result == 1
    assert ((await hall.read())[0], counts["step"], counts["init"]) == ("AJ", 1, 7)


class Theatre(zc.Supervisor):
    children = [halls]


async def test_a_stop_during_the_refused_call_saves_nothing_of_it(node, shards):
    supervisor = await Theatre.start_link()
    await halls["x"].book("A")
    refused = asyncio.ensure_future(refuse(halls["x"].book_slowly))
    await asyncio.sleep(0.1)
    await zc.stop(supervisor)
    await refused
    assert [state["seats"] async for _, state in zc.states("restart after refusal.halls")] == [["A"]]


@pytest.mark.parametrize("stop_ms", [100, 1400, 1510, 3000])
def test_a_node_that_stops_answers_the_waiting_calls_with_a_fresh_cache(stop_ms, caplog):
    async def book_all() -> None:
        book = halls["x"].book_slowly.within(60)
        calls = [book(seats) for seat in "BCDE" for seats in (seat + "A", seat)]
        answers.extend(await asyncio.gather(*calls, return_exceptions=True))

    answers: list[object] = []
    with Simulation(nodes=2, store=SimulatedStore(latency_s=0.005)) as cluster:
        for name in "ab":
            cluster.start(name, Theatre)
        cluster.run_ms(2000)
        cluster.run_on("a", lambda: halls["x"].book("A"))
        host = instance_of(cluster, halls, "x").node[0]
        other = "b" if host == "a" else "a"
        cluster.spawn(other, book_all)
        cluster.run_ms(stop_ms)
        cluster.stop(host)
        cluster.run_ms(30_000)
        assert [type(each) for each in answers] == [ValueError, type(None)] * 4
        assert cluster.run_on(other, halls["x"].read)[0] == "ABCDE"
    assert all(each.startswith("stopping: waiting") for each in caplog.messages)


async def test_a_state_machine_handles_its_postponed_events_after_the_restart(node, shards):
    class Gate(zc.StateMachine, durable="restart after refusal.gates"):
        passed: list[str] = []

        def initial(self):
            self._count = len(self.passed)
            return "shut"

        def handle_event(self, event, state):
            match event:
                case Told("open"):
                    return Next("open")
                case _ if state == "shut":
                    return Keep(Postpone())
                case Called("list", caller):
                    return Keep(Answer(caller, self.passed))
                case Told(name) | Received(name) | Called(name):
                    self._count += 1
                    self.passed.append(f"{self._count}. {name}")
            if isinstance(event, Called):
                raise zc.Refusal(ValueError("no ticket"))
            return None

    gates = zc.Workers(Gate, start=["x"])
    await zc.Supervisor.start_link([gates])
    await asyncio.sleep(2)
    gate = gates.names.via("x")
    refused = zc.call(gate, "eve")
    zc.cast(gate, "ada")
    zc.send(gate, "bob")
    zc.cast(gate, "open")
    with pytest.raises(ValueError, match="no ticket"):
        await refused
    assert await zc.call(gate, "list") == ["1. ada", "2. bob"]
