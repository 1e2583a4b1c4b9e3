"""zmqcluster in the rows of this folder: with its defaults, between nodes that meet as on different hosts."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import cycle

import zmqcluster as zc
from benchmarks.harness.contender import CALLERS_COUNT
from benchmarks.messages import codec
from benchmarks.messages.loads import (
    BATCH,
    ROUND_S,
    START_S_MAX,
    TOPIC,
    Requests,
    Subscribers,
    answer_rounds,
    running_subscribers,
    serve_rows,
)
from benchmarks.messages.subscriber import COOKIE, GROUP, MEMBERS_COUNT, PAYLOAD_BYTES, Sink, events, groups, own_host

TOPICS = [f"ticks.symbol{number}.eur" for number in range(10_000)]
WINDOW_PAYLOADS = 4
PAYLOAD = os.urandom(PAYLOAD_BYTES)
Load = Callable[[Subscribers], Awaitable[float]]


async def broadcasts(subscribers: Subscribers) -> float:
    async def send_batch() -> None:
        for tick in BATCH:
            events.broadcast(TOPIC, tick)

    return await subscribers.deliveries_per_s(send_batch)


async def broadcasts_to_many_topics(subscribers: Subscribers) -> float:
    topics = cycle(TOPICS)

    async def send_batch() -> None:
        for tick, topic in zip(BATCH, topics, strict=False):
            events.broadcast(topic, tick)

    return await subscribers.deliveries_per_s(send_batch)


async def find_sink() -> Sink:
    """Return one of the peer's servers, once this node knows all of them."""
    async with asyncio.timeout(START_S_MAX):
        while len(members := groups.get_members(GROUP)) < MEMBERS_COUNT:
            await asyncio.sleep(0.01)
    return Sink.at(members[0])


async def casts(subscribers: Subscribers) -> float:
    sink = await find_sink()

    async def send_batch() -> None:
        for tick in BATCH:
            sink.take(tick)

    return await subscribers.deliveries_per_s(send_batch)


async def megabytes_per_s(payload: object, subscribers: Subscribers) -> float:
    sink = await find_sink()

    async def send() -> None:
        sink.take_payload(payload)

    return await subscribers.batches_per_s(send, WINDOW_PAYLOADS) * PAYLOAD_BYTES / 1e6


async def arrays(subscribers: Subscribers) -> float:
    import numpy  # here, so that no other row runs beside its threads

    return await megabytes_per_s(numpy.frombuffer(PAYLOAD, numpy.float64).reshape(1000, -1).copy(), subscribers)


async def calls_per_s(call_ten_times: Callable[[], Awaitable[None]]) -> float:
    """Return the rate of the calls of CALLERS_COUNT tasks."""

    async def caller() -> int:
        count = 0
        while time.perf_counter() - start_s < ROUND_S or not count:
            await call_ten_times()
            count += 10
        return count

    start_s = time.perf_counter()
    counts = await asyncio.gather(*(caller() for _ in range(CALLERS_COUNT)))
    return sum(counts) / (time.perf_counter() - start_s)


async def calls_to_pid(_: Subscribers) -> float:
    sink = await find_sink()

    async def call_ten_times() -> None:
        for tick in BATCH[:10]:
            await sink.same(tick)

    return await calls_per_s(call_ten_times)


async def calls_through_pick(_: Subscribers) -> float:
    await find_sink()

    async def call_ten_times() -> None:
        for tick in BATCH[:10]:
            await Sink.at(groups.pick(GROUP)).same(tick)

    return await calls_per_s(call_ten_times)


def row(load: Load, role: str, subscribers_count: int = 1) -> Callable[[Requests], None]:
    """Return a row that runs ``load`` on a new node, with peers in a role of subscriber.py."""

    async def main(requests: Requests, name: str) -> None:
        await zc.Supervisor.start_link([events, groups])
        async with running_subscribers(subscribers_count, "benchmarks.messages.subscriber", role, name) as subscribers:
            await zc.joined(subscribers_count, START_S_MAX)
            await answer_rounds(requests, partial(load, subscribers))

    def run(requests: Requests) -> None:
        name = own_host("publisher")
        zc.run(main, requests, name, name=name, cookie=COOKIE)

    return run


if __name__ == "__main__":
    serve_rows(
        {
            "pubsub.broadcast": row(broadcasts, "topic"),
            "pubsub.broadcast_4": row(broadcasts, "topic", 4),
            "pubsub.pattern": row(broadcasts_to_many_topics, "pattern"),
            "genserver.one_way": row(casts, "servers"),
            "genserver.call_100": row(calls_to_pid, "servers"),
            "genserver.pick": row(calls_through_pick, "servers"),
            "genserver.array_4m": row(arrays, "servers"),
            "codec.array_us": codec.answer_for_array,
            **dict.fromkeys(codec.VALUES, codec.answer_for_ours),
        }
    )
