"""Whatever a handler takes from its mailbox, its worker's alarms, inbox, jobs, timeouts and retention continue."""

import asyncio
from contextlib import suppress

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.otp.state_machine import Called, Keep, Next, Timeout

pytestmark = both_layouts

WAYS = {
    "bare": lambda: zc.receive(),
    "with a timeout": lambda: zc.receive(timeout_s=60),
    "anything": lambda: zc.receive(...),
    "a predicate": lambda: zc.receive(lambda _: True),
    "by class": lambda: zc.receive(zc.Call | zc.Exit | object),
}

turns = zc.Limit("receive.turns", running=1)


async def take_all(way: str) -> list[str]:
    taken = []
    with suppress(TimeoutError):
        async with asyncio.timeout(3):
            while True:
                taken.append(repr(await WAYS[way]()))
    return taken


class Pump(zc.GenServer, durable="receive.pumps"):
    forget_after_s = 100
    seen: list[str] = []

    @zc.call
    async def listen(self, way: str) -> list[str]:
        zc.send_after(2, zc.self(), "reading")
        return await take_all(way)

    @zc.call
    def plan(self) -> str:
        zc.set_alarm("alarm", 1)
        return self.work.start()

    @zc.call
    def note(self, what: str) -> None:
        self.seen.append(what)

    @zc.cast
    def tell(self, what: str) -> None:
        self.seen.append(what)

    @zc.call(read_only=True)
    def read(self) -> list[str]:
        return sorted(self.seen)

    def handle_info(self, message: object) -> None:
        if isinstance(message, zc.Alarm):
            self.seen.append(message.name)

    @zc.job
    async def work(pump: Pump) -> None:
        await zc.step("first", asyncio.sleep, 1)
        await zc.step("second", asyncio.sleep, 1, limit=turns)
        await pump.note("job")


class NarrowPump(Pump, durable="receive.narrow pumps"):
    mailbox_bound = 2
    mailbox_policy = "drop_old"

    @zc.call
    async def flood(self) -> None:
        for _ in range(300):
            zc.send(zc.self(), "noise")
            await asyncio.sleep(0.01)


class Valve(zc.StateMachine, durable="receive.valves"):
    def initial(self):
        return self.closed

    async def closed(self, event):
        assert isinstance(event, Called)
        event.caller.reply("closed")
        return Next(self.open, Timeout(1)) if event.request == "open" else Keep()

    async def open(self, event):
        if not isinstance(event, Called):
            return Next(self.closed)
        event.caller.reply(await take_all("bare") if event.request == "listen" else "open")
        return Keep()


pumps, narrow_pumps = zc.Workers(Pump), zc.Workers(NarrowPump)


@pytest.fixture(autouse=True)
async def program(node, shards):
    await zc.Supervisor.start_link([turns, pumps, narrow_pumps])


@pytest.mark.parametrize("way", WAYS)
async def test_a_handler_receives_only_the_messages_of_the_program(way):
    pump = pumps["x"]
    await pump.plan()
    listening = asyncio.ensure_future(pump.listen(way))
    await asyncio.sleep(0.5)
    await pump.note.enqueue("letter")
    pump.tell("cast")
    await pump.note.once("key")("once")
    assert await listening == ["'reading'"]
    await asyncio.sleep(10)
    assert await pump.read() == ["alarm", "cast", "job", "letter", "once"]


async def test_a_worker_that_has_received_is_forgotten_in_time():
    pump = pumps["x"]
    await pump.note("old")
    await asyncio.sleep(99)
    assert await pump.listen("bare") == ["'reading'"]
    await asyncio.sleep(60)
    assert await pump.read() == []


async def test_a_full_mailbox_drops_none_of_the_workers_own_messages():
    pump = narrow_pumps["x"]
    await pump.plan()
    await pump.note.enqueue.after(1)("letter")
    await pump.flood()
    await asyncio.sleep(10)
    assert await pump.read() == ["alarm", "job", "letter"]


async def test_a_state_cannot_receive_its_timeout():
    valve = await Valve.start_link(name="valve")
    await zc.call(valve, "open")
    assert await zc.call(valve, "listen") == []
    assert await zc.call(valve, "ask") == "closed"
