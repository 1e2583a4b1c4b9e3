"""What a program of a row does, whichever library it uses: it publishes, subscribes, serves or calls.

The driver starts it with a ``Role`` as its argument. It prints a line of JSON when it is ready, and one after each
part of the load. A publisher or a caller begins a part for each line of its input.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import sys
import time
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from benchmarks.harness.contender import STREAM
from benchmarks.messages.loads import BATCH, ROUND_S, Tick
from zmqcluster.tools.bench.program import time_calls, time_tasks

IMAGE = (1080, 1920, 3)
IMAGE_BYTES = 1080 * 1920 * 3
LONG_ITEM_BYTES = 1_000_000
TICK = BATCH[0]
SMALL_BYTES = 64
FIRST_CLOSING_ID = 1_000_000  # above the ids of BATCH
SPIN_S = 10e-6
NAP_S = 200e-6

encode_tick = msgspec.msgpack.Encoder().encode
decode_tick = msgspec.msgpack.Decoder(Tick).decode
MESSAGES: dict[str, Callable[[dict[str, Any]], Any]] = {  # each returns a new object for an item of STREAM
    "dataclass": lambda fields: Tick(**fields),
    "dict": dict,
    "bytes": lambda fields: fields["id"].to_bytes(SMALL_BYTES),
}


@dataclass(frozen=True)
class Shape:
    """The programs of a row and their load. A burst is what the publisher sends between two pauses."""

    load: str  # bursts, steady, computing, flood, frames, requests, script, idle or crowd
    parts_count: int = 1  # of a round; a part begins when the last one has arrived, so that no queue overflows
    bursts_count: int = 0  # of a part
    burst_size: int = 1
    compute_s: float = 0.0  # for so long a blocking publisher computes in Python after each burst, before its pause
    pause_s: float = 0.0
    subscribers_count: int = 1
    bystanders_count: int = 0
    starting_max: int = 16  # so many subscribers and bystanders start at once
    callers_count: int = 1
    servers_count: int = 1
    items_count: int = 0  # the service answers with a stream of so many items
    long_item: str = ""  # each is "bytes" or an "image", and not the caller's dataclass
    token_s: float = 0.0  # the stream pauses for about so long before each item, and the CPU time is that of an item
    is_of_server: bool = False  # the generator of zmqcluster is the method of a GenServer
    payload_bytes: int = 0  # of a pipeline, whose messages are a number and these bytes, and whose publisher waits
    work: str = ""  # what the subscriber does with each message: see WORK
    round_trip_s: float = 0.0  # of a proxy between the programs
    message: str = "dataclass"  # see MESSAGES
    is_plain: bool = False  # the publisher of a pipeline does not pass wait=True
    is_waiting: bool = False  # the publisher passes wait=True, although this is no pipeline
    is_queue: bool = False  # the subscriber is the only member of a queue
    is_latest: bool = False  # the subscriber needs only the newest message
    has_views: bool = False  # the subscribers of zmqcluster pass copy=False
    is_blocking: bool = False  # no program of zmqcluster uses asyncio
    is_direct: bool = False
    is_encrypted: bool = False


@dataclass(frozen=True)
class Role:
    """What a program is told. Program number 0 and all servers listen, on ``port`` or in ``folder``."""

    job: str  # publish, subscribe, serve or call
    topic: str
    number: int
    shape: Shape
    folder: str
    port: int
    dialled_port: int  # that of a proxy, or else ``port``


def own_role() -> Role:
    return msgspec.json.decode(sys.argv[1], type=Role)


def report(times_s: list[float]) -> None:
    print(msgspec.json.encode(times_s).decode(), flush=True)


def report_ready() -> None:
    report([])


def parts() -> Iterator[str]:
    report_ready()
    return sys.stdin


async def async_parts() -> AsyncIterator[bytes]:
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    report_ready()
    return lines


def image_decoder() -> Callable[[Any], Any]:
    """Return a function that views a buffer as an image."""
    import numpy  # here, so that the programs of other rows start faster

    return lambda buffer: numpy.ndarray(IMAGE, numpy.uint8, buffer)


def codec_of(shape: Shape) -> tuple[Callable[[Any], bytes], Callable[[bytes], Any]]:
    """Return the functions with which a peer encodes and decodes a small message."""
    if shape.payload_bytes:
        return encode_tick, msgspec.msgpack.Decoder(tuple[int, bytes]).decode
    if shape.message == "dict":
        return encode_tick, msgspec.msgpack.Decoder().decode
    return (bytes, bytes) if shape.message == "bytes" else (encode_tick, decode_tick)


def burst_of(shape: Shape) -> list[Any]:
    if shape.load == "frames":
        return [image_decoder()(bytearray(b"\x01" * IMAGE_BYTES))]
    if shape.payload_bytes:
        return list(zip(range(shape.burst_size), itertools.repeat(bytes(shape.payload_bytes))))
    return list(map(MESSAGES[shape.message], itertools.islice(itertools.cycle(STREAM), shape.burst_size)))


def fresh_bursts(shape: Shape) -> Iterator[list[Any]]:
    """Yield bursts of new objects. These are made, and the earlier ones are freed, before the clock starts."""
    burst: list[Any] = []
    while True:
        burst[:] = burst_of(shape)
        yield burst


def endless_bursts(shape: Shape) -> Iterator[list[Any]]:
    """Where the subscriber may skip messages, the id of the last tick tells it which burst has ended."""
    if shape.load == "flood":
        return fresh_bursts(shape)
    burst = burst_of(shape)
    if not shape.is_latest:
        return itertools.repeat(burst)
    return ([*burst[:-1], replace(TICK, id=number)] for number in itertools.count(FIRST_CLOSING_ID))


def bursts(shape: Shape) -> Iterator[list[Any]]:
    """Yield each burst when it is due, and report these times."""
    source = endless_bursts(shape)
    for _ in parts():
        times_s = []
        for burst in itertools.islice(source, shape.bursts_count):
            times_s.append(time.monotonic())
            yield burst
            compute(shape.compute_s)
            time.sleep(shape.pause_s)
        if shape.is_latest:  # ZMQ_CONFLATE can lose the newest message if that arrives during a read
            yield burst[-1:]
        report(times_s)


async def async_bursts(shape: Shape) -> AsyncIterator[list[Any]]:
    """As ``bursts``."""
    source = endless_bursts(shape)
    async for _ in await async_parts():
        times_s = []
        for burst in itertools.islice(source, shape.bursts_count):
            times_s.append(time.monotonic())
            yield burst
            await asyncio.sleep(shape.pause_s)
        if shape.is_latest:
            yield burst[-1:]
        report(times_s)


def compute(duration_s: float) -> None:
    """Keep the GIL busy."""
    until_s = time.perf_counter() + duration_s
    while time.perf_counter() < until_s:
        pass


def spin(_: tuple[int, bytes]) -> None:
    compute(SPIN_S)


def checksum(value: tuple[int, bytes]) -> None:
    zlib.crc32(value[1])
    time.sleep(NAP_S)


WORK = {"spin": spin, "checksum": checksum}


def new_counter(shape: Shape) -> Callable[[Any], None]:
    """Return the function that takes each decoded message. It reports when each burst of a part was complete.

    After a lost message it raises or reports nothing, so the row gets no figure.
    """
    times_s: list[float] = []
    missing_count = shape.burst_size
    closing_id = FIRST_CLOSING_ID
    last = None if shape.load == "frames" else burst_of(shape)[-1]

    def end_burst() -> None:
        times_s.append(time.monotonic())
        if len(times_s) == shape.bursts_count:
            report(times_s)
            times_s.clear()

    def take(value: Any) -> None:
        nonlocal missing_count
        missing_count -= 1
        if missing_count:
            return
        missing_count = shape.burst_size
        is_as_sent = value[-1, -1, -1] == 1 if shape.load == "frames" else value == last
        if not is_as_sent:
            raise RuntimeError("a burst has not ended with its last message")
        end_burst()

    def take_latest(tick: Tick) -> None:
        nonlocal closing_id
        while closing_id <= tick.id:  # a newer burst may have replaced the end of an earlier one
            closing_id += 1
            end_burst()

    def work_and_take(value: Any) -> None:
        WORK[shape.work](value)
        take(value)

    if shape.work:
        return work_and_take
    return take_latest if shape.is_latest else take


def call_blocking(request: Callable[[Tick], object]) -> None:
    """Make one request after another, and report the latency of each."""
    assert request(TICK) == TICK
    for _ in parts():
        report(time_calls(request, TICK, ROUND_S))


def long_item_of(shape: Shape) -> Any:
    """Return None if the items of a stream are the caller's dataclass."""
    if shape.long_item == "image":
        return image_decoder()(bytearray(b"\x01" * IMAGE_BYTES))
    return b"\x01" * LONG_ITEM_BYTES if shape.long_item else None


def token_pause_s(shape: Shape) -> float:
    """The streams are independent of each other."""
    return shape.token_s * random.uniform(0.5, 1.5)


def last_of_stream(shape: Shape, items: Iterable[Any]) -> Tick:
    """Raises RuntimeError if an item is missing. A long item is dropped when the next one comes."""
    ticks = [TICK for _ in items] if shape.long_item else list(items)
    if len(ticks) != shape.items_count:
        raise RuntimeError(f"a stream has ended after {len(ticks)} of {shape.items_count} items")
    return ticks[-1]


async def call_in_tasks(request: Callable[[Tick], Awaitable[object]], callers_count: int) -> None:
    """As ``call_blocking``, in several tasks at once."""
    assert await request(TICK) == TICK
    async for _ in await async_parts():
        report(await time_tasks(request, TICK, ROUND_S, callers_count))
