"""A shop for this release and the last one: nodes that run the jobs of orders, and a web server that places them.

Every process also publishes numbered messages, through a PubSub and through a Bus, and subscribes to those of all. On
the Bus it serves quotes, and requests them. It sends parcels, and is a member of the queue group that packs them.
It appends what it does to one journal in its folder, so the lines of all processes are in the order of their events.

An order can be *held* at one stage. It then stays there until the test creates a file, the order's *gate*.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import signal
import sys
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import zmqcluster as zc

KIND, JOURNAL, WITHIN_S = "test upgrade orders", "journal", 120.0
RUNNING, RUNNING_PER_GROUP = 3, 2
CHANNELS = ("pubsub", "bus")
LANES_COUNT = int(os.environ.get("ORDER_LANES", "2"))
BROADCAST_EVERY_S = float(os.environ.get("BROADCAST_EVERY_S", "0.2"))

bank = zc.Limit("bank", running=RUNNING, running_per_group=RUNNING_PER_GROUP)
feed = zc.PubSub("feed")


def note(event: str, *values: object) -> None:
    with open(JOURNAL, "ab", buffering=0) as journal:
        journal.write(json.dumps([event, os.getpid(), *values]).encode() + b"\n")


def is_held(order: str, stage: str) -> bool:
    """Whether the order must stay at this stage. The name of a held order begins with the stage, and is its gate."""
    if not order.startswith(f"{stage} ") or Path(order).exists():
        return False
    note("held", order)
    return True


async def wait_at(order: str, stage: str) -> None:
    while is_held(order, stage):
        await asyncio.sleep(0.1)


async def charge(order: str, group: str) -> str:
    receipt = uuid.uuid4().hex
    note("step", order, "charge")
    note("permit taken", receipt, group)
    try:
        await wait_at(order, "permit")
        await asyncio.sleep(0.05)  # the work, during which other steps could exceed the limit
    finally:
        note("permit left", receipt)
    return receipt


async def ship(order: str) -> None:
    """Fail at the first try, and for as long as the order is held."""
    tried = Path(f"tried {order}")
    if is_held(order, "retry") or not tried.exists():
        tried.touch()
        raise ConnectionError("the carrier is down")
    note("step", order, "ship")


class Customer(zc.GenServer, durable=KIND):
    entries: zc.Log[tuple[str, str, str]]

    @zc.call
    async def place(self, order: str, group: str) -> str:
        await wait_at(order, "call")
        ledger(order).record.on_commit(order, "placed", "")
        customers[zc.own_key()].remind.on_commit.after(0.3)(order, 0)
        return self.fulfil.start(order, group)

    @zc.job
    async def fulfil(customer: Customer, order: str, group: str) -> tuple[str, str]:
        receipt = await zc.step("charge", charge, order, group, limit=bank(group=group))
        await zc.step("charged", ledger(order).record, order, "charged", receipt)
        await zc.step("ship", ship, order, retries=20, retry_on=ConnectionError)
        for nap in itertools.count():
            await zc.sleep(f"nap {nap}", 1.0 if nap else 0.1)
            if not await zc.step(f"look {nap}", is_held, order, "sleep"):
                break
        await zc.step("ask", note, "step", order, "ask")
        return receipt, await zc.wait("approval")

    @zc.call
    def remind(self, order: str, number: int) -> None:
        """Receive a delayed letter. For a held order, send the next one."""
        is_last = not is_held(order, "letter")
        ledger(order).record.on_commit(order, "reminded", "last" if is_last else str(number))
        if not is_last:
            customers[zc.own_key()].remind.on_commit.after(0.3)(order, number + 1)

    @zc.call
    def record(self, order: str, sort: str, text: str) -> None:
        self.entries.append((order, sort, text))

    @zc.call
    async def read(self) -> list[tuple[str, str, str]]:
        return [entry async for entry in self.entries]

    @zc.call
    def host(self) -> int:
        return os.getpid()

    @zc.call
    async def permits(self) -> tuple[int, int]:
        status = await bank.status()
        return status.holders, status.backlog


customers = zc.Workers(Customer, shutdown_s=40)
LEDGERS = [f"ledger {number}" for number in range(4)]


def ledger(order: str) -> Customer:
    return customers[LEDGERS[sum(order.encode()) % len(LEDGERS)]]


async def insist(method: Any, once_key: str, *arguments: object) -> Any:
    """Repeat an idempotent call until there is a reply."""
    return await repeat(partial(method.within(WITHIN_S).once(once_key), *arguments))


async def repeat(call: Callable[[], Awaitable[Any]]) -> Any:
    async with asyncio.timeout(WITHIN_S):
        while True:
            try:
                return await call()
            except (zc.ServerExited, zc.NoConnectionError, zc.NoProcessError):
                await asyncio.sleep(0.02)


async def buy(workers: zc.Workers[Customer], key: str, order: str, group: str) -> None:
    """Place an order, approve it, and wait for the result of its job."""
    customer = workers[key]
    job_id = await insist(customer.place, order, order, group)
    await wait_at(order, "signal")
    approve = partial(customer.fulfil.signal.within(WITHIN_S).once(f"approve {order}"), job_id=job_id)
    assert await repeat(partial(approve, "approval", f"approved {order}"))
    receipt, approval = await customer.fulfil.result(job_id)
    note("bought", order, key, group, job_id, receipt, approval)


async def subscribe() -> None:
    async with feed.listen("numbers") as messages:
        async for message in messages:
            if isinstance(message, zc.Lagged):
                note("lagged", message.count)
            else:
                note("heard", "pubsub", *message)


async def broadcast(message: tuple[int, int]) -> None:
    feed.broadcast("numbers", message)


async def publish(channel: str = "pubsub", send: Callable[[tuple[int, int]], Awaitable[object]] = broadcast) -> None:
    count = 0
    try:
        while True:
            await send((os.getpid(), count))
            count += 1
            await asyncio.sleep(BROADCAST_EVERY_S)
    finally:
        note("published", channel, count)


async def quote(order: str) -> str:
    note("quoting", order)
    await wait_at(order, "request")
    await asyncio.sleep(0.05)  # the work, during which the server may be replaced
    return f"quote for {order}"


async def request_quote(bus: zc.AsyncBus, service: str, order: str) -> None:
    try:
        note("quoted", order, await bus.request(service, order, timeout_s=WITHIN_S))
    except zc.ClusterError as error:
        note("unquoted", order, repr(error))


async def pack(parcel: zc.Message[str]) -> None:
    await wait_at(f"{parcel.value} in {os.getpid()}", "parcel")  # each member has its own gate
    note("packed", parcel.value)


async def send_parcel(bus: zc.AsyncBus, parcel: str) -> None:
    await bus.publish("parcels", parcel)
    note("sent", parcel)


@asynccontextmanager
async def on_the_bus() -> AsyncIterator[zc.AsyncBus]:
    """Publish, subscribe, serve and request during the block. One service is shared, and one is this process's own."""

    async def keep_reading() -> None:
        async for message in messages:
            note("heard", "bus", *message.value)

    async def keep_requesting() -> None:
        for number in itertools.count():
            await request_quote(bus, "quote", f"order {os.getpid()} {number}")
            await asyncio.sleep(BROADCAST_EVERY_S)

    async def keep_sending() -> None:
        for number in itertools.count():
            await send_parcel(bus, f"order {os.getpid()} {number}")
            await asyncio.sleep(BROADCAST_EVERY_S)

    async with zc.AsyncBus("shop") as bus:
        await bus.on("parcels", pack, queue="packers", on_lagged=lambda gap: note("parcels lagged", gap.count))
        await bus.serve("quote", quote)
        await bus.serve(f"quote.{os.getpid()}", quote)
        async with bus.subscribe("numbers", on_lagged=lambda gap: note("lagged", gap.count)) as messages:
            work = (keep_reading(), keep_requesting(), keep_sending(), publish("bus", partial(bus.publish, "numbers")))
            async with running_beside(*work):
                yield bus


@asynccontextmanager
async def running_beside(*coroutines: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each) for each in coroutines]
        yield
        for task in tasks:
            task.cancel()


class Radio(zc.GenServer):
    """Subscribes and publishes until the supervisor stops it, which is before the PubSub stops."""

    def init(self) -> None:
        zc.spawn_link(subscribe)
        zc.spawn_link(publish)


async def serve() -> None:
    await zc.Supervisor.start_link([feed, customers, bank, Radio])
    async with on_the_bus():
        await asyncio.Event().wait()


async def serve_web(store: str, nodes: list[str]) -> None:
    """Buy without a pause. After SIGTERM, finish the purchases that have begun."""
    is_stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, is_stopping.set)

    async def keep_buying(lane: int) -> None:
        for number in itertools.takewhile(lambda _: not is_stopping.is_set(), itertools.count()):
            key = f"customer {(lane + number) % 8}"
            await buy(customers, key, f"order {os.getpid()} {lane} {number}", f"tenant {number % 2}")

    client = zc.client(customers, feed, store=store, topologies=[zc.Static(nodes)])
    async with client(), on_the_bus(), running_beside(subscribe(), publish()):
        await asyncio.gather(*map(keep_buying, range(LANES_COUNT)))


def main() -> None:
    store, os.environ["ZMQCLUSTER_COOKIE"], name, *peers = sys.argv[1:]
    if name == "web":
        asyncio.run(serve_web(store, peers))
    else:
        zc.run(serve, store=store, name=name, topologies=[zc.Static(peers)])
