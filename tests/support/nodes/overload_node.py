"""Node of the overload tests, under a cap on memory. It uses only released names, so an earlier release can run it too.

    python overload_node.py NAME PEER STORE
    stdin: [order, {arguments}]        stdout: its result, as one line of JSON

Every load is open loop: it keeps its rate whatever the answers are. Both ends record the number of each call.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import logging
import resource
import statistics
import sys
import sysconfig
import time
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import zmqcluster as zc

CAP_BYTES = 768 << 20  # of private memory; an allocation above it fails
CAP_BYTES += 1 << 30 if sysconfig.get_config_var("Py_GIL_DISABLED") else 0  # which that Python reserves at its start
MESSAGE_BYTES = 64 << 10
HANDLER_S = 0.01
BLOCKING_HANDLER_S = 0.002
PLAIN_COUNT = 2
TICK_S = 0.002

clock = time.monotonic
runs = bytearray()  # by the number of a call: how often its handler has begun on this node
downs: list[str] = []
is_hurried = asyncio.Event()  # casts take no time any more, and the subscriber reads
subscriber = Counter[str]()
events = zc.PubSub("overload.events")


def record_run(number: int | None) -> None:
    if number is not None:
        runs.extend(bytes(max(0, number + 1 - len(runs))))
        runs[number] += 1


def payload(number: int, size_bytes: int = MESSAGE_BYTES) -> bytes:
    return number.to_bytes(8) * (size_bytes // 8)


class Plain(zc.GenServer):
    calls_count: int = 0
    casts_count: int = 0
    casts_sum: int = 0
    last_cast: int = -1
    overtaken_count: int = 0

    @zc.call
    async def wait(self, number: int | None) -> None:
        record_run(number)
        await asyncio.sleep(HANDLER_S)

    @zc.call
    def block(self, number: int | None) -> None:
        record_run(number)
        time.sleep(BLOCKING_HANDLER_S)

    @zc.call
    def change(self, number: int, reply_bytes: int) -> bytes:
        record_run(number)
        self.calls_count += 1
        return payload(number, reply_bytes)

    @zc.cast
    async def take(self, number: int, content: bytes) -> None:
        self.casts_count += 1
        self.casts_sum += number
        self.overtaken_count += number < self.last_cast
        self.last_cast = number
        if not is_hurried.is_set():
            await asyncio.sleep(HANDLER_S)

    @zc.call
    def state(self) -> dict[str, Any]:
        names = ("calls_count", "casts_count", "casts_sum", "overtaken_count")
        return {"node": zc.node().name, **{name: getattr(self, name) for name in names}}


class Worker(Plain, durable="overload.workers"):
    calls_count: int = 0
    casts_count: int = 0
    casts_sum: int = 0
    last_cast: int = -1
    overtaken_count: int = 0


workers = zc.Workers(Worker)


def handle(target: str) -> Plain:
    """Return a plain server of the peer, or a worker."""
    return Plain.at((target, sys.argv[2])) if target.startswith("plain") else workers[target]


async def paced(per_s: float, seconds: float) -> AsyncIterator[int]:
    """Yield the numbers from 0, each when it is due. After a delay, at most 50 are yielded in one turn."""
    began_s, number = clock(), 0
    while (passed_s := clock() - began_s) < seconds:
        for _ in range(min(50, int(passed_s * per_s) + 1 - number)):
            yield number
            number += 1
        await asyncio.sleep(TICK_S if number > passed_s * per_s else 0)


# --- orders


async def find(kind: str, count: int) -> list[str]:
    """Return ``count`` targets that run on the peer."""
    if kind == "plain":
        return [f"plain{number}" for number in range(count)]
    found: list[str] = []
    for key in (f"worker{number}" for number in itertools.count()):
        if (await workers[key].state())["node"] == sys.argv[2]:
            found.append(key)
        if len(found) == count:
            break
    return found


async def capacity(targets: list[str], method: str, seconds: float) -> float:
    """Return the answers a second to callers that keep each target busy, and no more."""
    began_s, count = clock(), 0

    async def caller(target: str) -> None:
        nonlocal count
        while clock() - began_s < seconds:
            await getattr(handle(target), method)(None)
            count += 1

    await asyncio.gather(*map(caller, targets * 3))
    return count / (clock() - began_s)


async def latency(target: str, method: str) -> dict[str, float]:
    """Return the time of the first of five calls, and their median."""
    times_s = []
    for _ in range(5):
        began_s = clock()
        await getattr(handle(target), method).within(30.0)(None)
        times_s.append(clock() - began_s)
    return {"first_s": times_s[0], "median_s": statistics.median(times_s)}


async def calls(
    targets: list[str], method: str, per_s: float, seconds: float, timeout_s: float, arguments: tuple[Any, ...] = ()
) -> dict[str, Any]:
    """Call from a new task each. The outcomes are a letter for each number: answered, refused, timed out, failed."""
    outcomes, errors, tasks = bytearray(), Counter[str](), set[asyncio.Task[None]]()
    end_s, in_time_count = clock() + seconds, 0

    async def call(number: int) -> None:
        nonlocal in_time_count
        try:
            await getattr(handle(targets[number % len(targets)]), method).within(timeout_s)(number, *arguments)
        except zc.CallTimeout as error:
            outcomes[number] = ord("r" if type(error).__name__ == "Overloaded" else "t")
        except zc.ClusterError as error:
            errors[type(error).__name__] += 1
        else:
            outcomes[number] = ord("a")
            in_time_count += clock() <= end_s

    async def probe() -> dict[str, float]:
        await asyncio.sleep(end_s + 1.0 - clock())
        return await latency(targets[0], method)

    probing = None if arguments else asyncio.create_task(probe())
    async for number in paced(per_s, seconds):
        outcomes.append(ord("f"))
        tasks.add(task := asyncio.create_task(call(number)))
        task.add_done_callback(tasks.discard)
    await asyncio.gather(*tasks)
    afterwards = probing and await probing
    return {"outcomes": outcomes.decode(), "errors": errors, "per_s": in_time_count / seconds, "afterwards": afterwards}


async def calls_beside(bystander: str, **load: Any) -> dict[str, Any]:
    """As ``calls``. Meanwhile a server without load is called with the default timeout, and must answer."""
    flooding, times_s = asyncio.create_task(calls(**load)), []
    while not flooding.done():
        began_s = clock()
        await handle(bystander).state()
        times_s.append(clock() - began_s)
        await asyncio.wait([flooding], timeout=0.1)
    return {**flooding.result(), "bystander_s": max(times_s)}


async def casts(target: str, per_s: float, seconds: float, is_task_each: bool) -> dict[str, Any]:
    """Cast from one process, or from a new task each. A cast that does not raise is accepted."""
    accepted, errors, tasks = Counter[str](), Counter[str](), set[asyncio.Task[None]]()

    async def cast(number: int) -> None:
        try:
            handle(target).take(number, payload(number))
        except zc.ClusterError as error:
            errors[type(error).__name__] += 1
        else:
            accepted.update(casts_count=1, casts_sum=number)

    async for number in paced(per_s, seconds):
        if is_task_each:
            tasks.add(task := asyncio.create_task(cast(number)))
            task.add_done_callback(tasks.discard)
        else:
            await cast(number)
    await asyncio.gather(*tasks)
    return {"accepted": accepted, "errors": errors}


async def subscribe() -> None:
    """Start a subscriber that reads nothing before ``hurry``."""
    is_subscribed = asyncio.Event()

    async def read() -> None:
        events.subscribe("news")
        is_subscribed.set()
        await is_hurried.wait()
        while True:
            message = await zc.receive()
            subscriber.update({"received": 1} if isinstance(message, bytes) else {"lost": message.count})

    zc.spawn(read)
    await is_subscribed.wait()


async def broadcasts(per_s: float, seconds: float) -> int:
    count = 0
    async for number in paced(per_s, seconds):
        events.broadcast("news", payload(number))
        count += 1
    return count


async def hurry() -> None:
    is_hurried.set()


async def states(targets: list[str]) -> list[dict[str, Any]] | None:
    """Return the states of the targets, or None while one of them does not answer."""
    try:
        return [await handle(target).state() for target in targets]
    except zc.CallTimeout:
        return None


async def seen() -> dict[str, Any]:
    return {"runs": runs.hex(), "downs": downs, "subscriber": subscriber, "peers": zc.nodes()}


ORDERS = (find, capacity, latency, calls, calls_beside, casts, subscribe, broadcasts, hurry, states, seen)


async def obey(name: str, arguments: dict[str, Any]) -> None:
    result = await {order.__name__: order for order in ORDERS}[name](**arguments)
    print(json.dumps(result), flush=True)


async def main() -> None:
    await zc.Supervisor.start_link([events, workers])
    for number in range(PLAIN_COUNT):
        await Plain.start_link(name=f"plain{number}")
    await zc.joined(min_nodes=1, timeout_s=60.0)
    zc.node().watch(lambda event: downs.append(repr(event)) if isinstance(event, zc.NodeDown) else None)
    print(json.dumps("ready"), flush=True)
    reader = asyncio.StreamReader(limit=1 << 20)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    async for line in reader:
        zc.spawn_link(obey, *json.loads(line))


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_DATA, (CAP_BYTES, CAP_BYTES))
    logging.basicConfig(level="WARNING", format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    name, peer, store = sys.argv[1:]
    zc.run(main, name=name, cookie="of the overload tests", topologies=[zc.Static([peer])], store=store)
