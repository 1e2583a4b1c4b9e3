"""A node that is given a secret, puts it wherever a program can, and then fails in many ways.

    python -m tests.support.command_line.leaky_program SPANS_FILE        with the secret in $PLANTED

No name here suggests a secret, so masking by name hides nothing. None of the program's own exceptions has the secret
in its text. The log is at the level DEBUG, with all fields of each record.
"""

import asyncio
import logging
import os
import sys
import time
from dataclasses import dataclass

import pydantic
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

import zmqcluster as zc

PLANTED = os.environ["PLANTED"]
HEADERS = {"note": PLANTED}
log = logging.getLogger("program")
bus = zc.AsyncBus("shop")


class AllFields(logging.Formatter):
    def format(self, record):
        return f"{super().format(record)}\n    {vars(record)!r}"


@dataclass
class Order:
    count: int


class Payment(pydantic.BaseModel):
    cents: int


def fail(*_):
    raise RuntimeError("planned")


async def fail_async(*_):
    fail()


def take_order(order: Order, payment: Payment | None = None, count: int = 0):
    return count


class Plain(zc.GenServer):
    def init(self, note, fails=False):
        self.note = note
        self.by_note = {note: note}
        if fails:
            fail()

    @zc.call
    def crash(self, note, other=None):
        fail()

    @zc.cast
    def crash_later(self, note):
        fail()

    @zc.call
    async def be_slow(self, note):
        await asyncio.sleep(0.2)

    @zc.call
    def reply_twice(self, note):
        zc.reply(zc.caller(), 1)
        return note


class BadInit(zc.GenServer):
    def init(self):
        return PLANTED


class Listener(zc.GenServer):
    async def init(self):
        self.note = PLANTED
        await bus.on("news", self.read)

    @zc.cast
    def read(self, message):
        fail()


class Machine(zc.StateMachine):
    def initial(self):
        self.note = PLANTED
        return self.idle

    def idle(self, event):
        return self.note


class Account(zc.GenServer, durable="accounts"):
    note: str = ""

    def init(self):
        self.note = PLANTED

    @zc.call
    def remember(self, note):
        self.note = note + "!"
        zc.set_alarm("wake", 0)
        accounts["bob"].crash.on_commit(note)
        return note

    @zc.call
    def crash(self, note):
        fail()

    def handle_info(self, message):
        fail()

    @zc.job
    async def work(account: Account, note):
        await zc.step("echo", str, note)
        await zc.step("fail", fail, note)

    @zc.job
    async def wait(account: Account, note):
        await zc.wait("first")
        await zc.wait("never")


accounts = zc.Workers(Account)


async def must_fail(awaitable):
    """Log the error, as a careful program does."""
    try:
        await awaitable
    except (zc.ClusterError, TimeoutError):
        log.exception("it has failed")
    else:
        raise AssertionError("it has not failed")


async def ended(server):
    zc.monitor(server)
    await zc.receive(zc.Down, timeout_s=20)


async def reply_twice(server):
    await server.reply_twice(PLANTED)


async def fail_in_servers():
    await must_fail(Plain.start(PLANTED, fails=True))
    await must_fail(BadInit.start())
    await must_fail(zc.GenServer.start(PLANTED))
    await must_fail((await Plain.start(PLANTED)).crash(PLANTED, other=[PLANTED]))
    await must_fail((await Plain.start(PLANTED)).be_slow.within(0.01)(PLANTED))
    await must_fail(zc.call(await Plain.start(PLANTED), ("unknown", PLANTED)))
    await must_fail(zc.call(await Machine.start(), PLANTED))
    for send in (
        lambda server: zc.spawn(reply_twice, server),
        lambda server: server.crash_later(PLANTED),
        lambda server: zc.cast(server, PLANTED),
    ):
        server = await Plain.start(PLANTED)
        zc.send(server, {"unexpected": PLANTED})
        send(server)
        await ended(server)
    await ended(zc.spawn(fail_async, PLANTED))
    supervisor = await zc.Supervisor.start([zc.ChildSpec("plain", Plain, (PLANTED,))], name="tree")
    zc.cast(supervisor, PLANTED)
    await must_fail(zc.call(supervisor, PLANTED))
    (child,) = await supervisor.which_children()
    await must_fail(Plain.at(child.pid).crash(PLANTED))


async def fail_on_the_bus():
    await bus.serve("fail", fail_async)
    await bus.serve("order", take_order)
    await bus.serve("slow", lambda note: time.sleep(0.2))
    await must_fail(bus.request("fail", PLANTED))
    await must_fail(bus.request("order", PLANTED))
    await must_fail(bus.request("order", {"count": PLANTED}))
    await must_fail(bus.request("order", {"count": 1}, {"cents": PLANTED}))
    await must_fail(bus.request("order", {"count": 1}, None, PLANTED))
    await must_fail(bus.request("slow", PLANTED, timeout_s=0.01))
    await must_fail(bus.request("nobody", PLANTED, timeout_s=0.01))
    await bus.on("news", fail_async)
    await bus.on("news", fail_async, Order)
    await bus.on("news", fail_async, Payment)
    listener = await Listener.start()
    await bus.publish("news", {"count": PLANTED, "cents": PLANTED}, HEADERS, retain=True)
    await ended(listener)


async def fail_in_the_store():
    await bus.consume("orders", fail_async, queue="failing", retries=0)
    await bus.consume("orders", fail_async, Payment, queue="misfit", retries=0)
    await bus.enqueue("orders", {"cents": PLANTED}, HEADERS, id="first")
    await must_fail(bus.enqueue("orders", [PLANTED], id="first"))
    ada = accounts["ada"]
    await ada.remember.once("key")(PLANTED)
    await must_fail(accounts["eve"].crash(PLANTED))
    await accounts["eve"].crash.enqueue(PLANTED)
    jobs = accounts["joe"]
    await must_fail(jobs.work.result(await jobs.work.start(PLANTED), timeout_s=20))
    await jobs.wait.start(PLANTED)
    await jobs.wait.signal("first", PLANTED)


async def main():
    await zc.Supervisor.start_link([bus, accounts])
    await fail_in_servers()
    await fail_on_the_bus()
    await fail_in_the_store()
    print("failed", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    sys.stdin.readline()  # blocks the loop, so that the node writes its stack to the run directory


if __name__ == "__main__":
    handler = logging.StreamHandler()
    handler.setFormatter(AllFields())
    logging.basicConfig(level=logging.DEBUG, handlers=[handler])
    provider = TracerProvider()
    with open(sys.argv[1], "w") as spans:
        provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(out=spans)))
        zc.trace_calls(provider)
        zc.run(main, topologies=[zc.Local()])
