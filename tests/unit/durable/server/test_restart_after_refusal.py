"""A worker with unsaved attributes restarts when a refused call has changed its state, and nobody else notices."""

from __future__ import annotations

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
        if zc.own_key() == "ticking":
            zc.send_after(1, zc.self(), "tick")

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
        if message == "tick":
            counts["tick"] += 1
            if counts["tick"] < 15:
                zc.send_after(1, zc.self(), "tick")
        else:
            self.notes.append(message)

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


halls = zc.Workers(Hall, max_restarts=0)


@pytest.fixture
async def hall(node, shards, caplog):
    counts.clear()
    await zc.Supervisor.start_link([halls])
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
    assert next_pid != pid


async def test_waiting_calls_fail_at_once_if_the_next_instance_does_not_start(hall, monkeypatch, caplog):
    monkeypatch.setattr(Hall, "init", lambda _: 1 / 0)
    answers = await asyncio.gather(hall.book("BA"), hall.read.within(60)(), return_exceptions=True)
    assert [type(each) for each in answers] == [ValueError, zc.StartFailed]
    caplog.clear()


async def test_a_subscriber_gets_its_waiting_broadcasts_and_learns_of_those_during_the_restart(hall):
    class Foyer(Hall, durable="restart after refusal.foyers"):
        async def init(self) -> None:
            Hall.init(self)
            if self.seats:
                news.broadcast("topic", "missed")
            news.subscribe("topic")

        def handle_info(self, message: object) -> None:
            self.notes.append("lagged" if isinstance(message, zc.Lagged) else message)

    news, foyers = zc.PubSub("news"), zc.Workers(Foyer)
    await zc.Supervisor.start_link([news, foyers])
    await foyers["x"].book("A")
    refused = asyncio.ensure_future(refuse(foyers["x"].book_slowly))
    await asyncio.sleep(0.1)
    news.broadcast("topic", "waiting")
    await refused
    await asyncio.sleep(1)
    assert (await foyers["x"].read())[1] == ["waiting", "lagged"]


async def test_the_timer_of_init_exists_once(hall):
    await halls["ticking"].book("A")
    for _ in range(3):
        await refuse(halls["ticking"].book_slowly)  # a tick waits in the mailbox
    await halls["ticking"].read()
    counts.clear()
    await asyncio.sleep(10.5)
    assert counts == {"tick": 10}
    await asyncio.sleep(10)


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
def test_a_node_that_stops_leaves_the_waiting_calls_to_a_fresh_instance(stop_ms, caplog):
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
    assert not caplog.messages


async def test_a_backoff_does_not_delay_the_restart(node, shards):
    class Annex(Hall, durable="restart after refusal.annexes"):
        pass

    annexes = zc.Workers(Annex, supervisor=zc.ClusterSupervisor("annexes", backoff=zc.Backoff(first_s=30, max_s=60)))
    await zc.Supervisor.start_link([annexes])
    await annexes["x"].book("A")
    await refuse(annexes["x"].book)
    await annexes["x"].book("B")


async def test_a_state_machine_leaves_its_postponed_events_to_its_next_instance(node, shards):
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
