"""Baseline pyzmq: blocking sockets, over ipc or over TCP with CURVE.

Messages use PUB and SUB, a queue or a pipeline PUSH and PULL, and requests DEALER and ROUTER. The loops that the
command ``bench`` runs too are in zmqcluster/tools/bench/with_pyzmq.py.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import zmq

from benchmarks.bus import roles
from benchmarks.bus.driver import Library, System
from benchmarks.bus.roles import TICK, Role, decode_tick, encode_tick
from benchmarks.messages.loads import Tick, run_on_best_loop
from zmqcluster.tools.bench import with_pyzmq
from zmqcluster.tools.bench.with_bus import FEED
from zmqcluster.tools.bench.with_pyzmq import REQUEST_ID_BYTES, compiled_send

SCRIPT = f"""
import sys, zmq

with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
    socket.connect("ipc://" + sys.argv[2] + "/0")
    socket.send({bytes(REQUEST_ID_BYTES) + encode_tick(TICK)!r})
    socket.recv()
"""


def prepare(system: System) -> None:
    Path(system.folder, "key").write_text(with_pyzmq.new_secret_key())


def address_of(role: Role, number: int = 0) -> str:
    if role.shape.is_encrypted:
        return f"tcp://127.0.0.1:{role.port if role.number == 0 else role.dialled_port}"
    return f"ipc://{role.folder}/{number}"


def new_socket(role: Role, kind: int) -> zmq.Socket[bytes]:
    secret_key = Path(role.folder, "key").read_bytes() if role.shape.is_encrypted else None
    is_long = role.shape.load == "frames" or bool(role.shape.long_item)
    socket = with_pyzmq.new_socket(kind, secret_key, is_listening=role.number == 0, is_long=is_long)
    if not role.shape.payload_bytes:  # a pipeline keeps the default, which gives it back-pressure
        socket.hwm = 0
    return socket


def publisher_socket(role: Role) -> tuple[zmq.Socket[bytes], int]:
    """Return the socket, and the number of subscriptions that it must receive before its first message."""
    if role.shape.is_queue or role.shape.payload_bytes:
        socket = new_socket(role, zmq.PUSH)
        awaited_count = 0
    else:
        socket = new_socket(role, zmq.XPUB)  # a PUB that tells of each subscription
        socket.setsockopt(zmq.XPUB_VERBOSE, 1)
        awaited_count = role.shape.subscribers_count + role.shape.bystanders_count
    socket.bind(address_of(role))
    return socket, awaited_count


def unchanged(value: Any) -> Any:
    return value


def publish(role: Role) -> None:
    socket, awaited_count = publisher_socket(role)

    def bursts() -> Iterator[list[Any]]:
        source = roles.bursts(role.shape)
        first = next(source)  # the subscribers start when this program has reported that it is ready
        for _ in range(awaited_count):
            socket.recv()
        yield first
        yield from source

    encode, _ = roles.codec_of(role.shape)
    if role.shape.load == "frames":
        with_pyzmq.publish_long(socket, bursts(), unchanged)
    elif role.shape.payload_bytes:
        send = compiled_send(socket)
        for burst in bursts():
            for value in burst:
                send(encode(value))
    else:
        with_pyzmq.publish(socket, bursts(), encode)


def subscriber_socket(role: Role) -> zmq.Socket[bytes]:
    if role.shape.is_queue or role.shape.payload_bytes:
        socket = new_socket(role, zmq.PULL)
    else:
        socket = new_socket(role, zmq.SUB)
        socket.subscribe(role.topic)
    socket.conflate = role.shape.is_latest
    socket.connect(address_of(role))
    return socket


def subscribe(role: Role) -> None:
    socket = subscriber_socket(role)
    take = roles.new_counter(role.shape)
    roles.report_ready()
    if role.shape.load == "frames" and role.topic == FEED:
        with_pyzmq.subscribe_long(socket, take, roles.image_decoder())
    receive = socket.recv
    _, decode = roles.codec_of(role.shape)
    while role.shape.payload_bytes:
        take(decode(receive()))
    with_pyzmq.subscribe(receive, take, decode)


def server_socket(role: Role) -> zmq.Socket[bytes]:
    socket = new_socket(role, zmq.ROUTER)
    socket.bind(address_of(role, role.number))
    return socket


def serve(role: Role) -> None:
    socket = server_socket(role)
    long_item = roles.long_item_of(role.shape)
    roles.report_ready()
    if role.shape.token_s:
        run_on_best_loop(serve_tokens(role, socket))
    elif role.shape.long_item:
        with_pyzmq.serve_long(socket, role.shape.items_count, unchanged, lambda _: long_item)
    elif role.shape.items_count:
        with_pyzmq.serve_streams(socket, role.shape.items_count, encode_tick, decode_tick)
    else:
        with_pyzmq.serve(socket, encode_tick, decode_tick)


def watch(socket: zmq.Socket[bytes], on_frame: Callable[[], None]) -> Callable[[], None]:
    """Read a socket on the running loop. Call the result after each send, which may consume the descriptor's event."""
    get, events, readable = super(zmq.Socket, socket).get, int(zmq.EVENTS), int(zmq.POLLIN)

    def drain() -> None:
        while get(events) & readable:
            on_frame()

    asyncio.get_running_loop().add_reader(socket.fileno(), drain)
    return drain


async def serve_tokens(role: Role, socket: zmq.Socket[bytes]) -> None:
    send, more = compiled_send(socket), int(zmq.SNDMORE)

    async def generate(caller: bytes, request: bytes) -> None:
        stream_id, tick = request[:REQUEST_ID_BYTES], decode_tick(request[REQUEST_ID_BYTES:])
        for _ in range(role.shape.items_count):
            await asyncio.sleep(roles.token_pause_s(role.shape))
            send(caller, more)
            send(stream_id + encode_tick(tick))
            drain()

    def begin_stream() -> None:
        tasks.create_task(generate(socket.recv(), socket.recv()))

    async with asyncio.TaskGroup() as tasks:
        drain = watch(socket, begin_stream)
        drain()
        await asyncio.Event().wait()


async def read_tokens(role: Role, socket: zmq.Socket[bytes]) -> None:
    numbers = itertools.count()
    queues: dict[bytes, asyncio.Queue[bytes]] = {}

    def on_frame() -> None:
        frame = socket.recv()
        queues[frame[:REQUEST_ID_BYTES]].put_nowait(frame[REQUEST_ID_BYTES:])

    async def read(tick: Tick) -> Tick:
        stream_id = next(numbers).to_bytes(REQUEST_ID_BYTES)
        queue = queues[stream_id] = asyncio.Queue()
        socket.send(stream_id + encode_tick(tick))
        drain()
        ticks = [decode_tick(await queue.get()) for _ in range(role.shape.items_count)]
        del queues[stream_id]
        return ticks[-1]

    drain = watch(socket, on_frame)
    await roles.call_in_tasks(read, role.shape.callers_count)


def caller_socket(role: Role) -> zmq.Socket[bytes]:
    socket = new_socket(role, zmq.DEALER)  # it sends to its servers in turn
    for number in range(role.shape.servers_count):
        socket.connect(address_of(role, number))
    return socket


def call(role: Role) -> None:
    socket, shape = caller_socket(role), role.shape
    if shape.token_s:
        run_on_best_loop(read_tokens(role, socket))
    elif shape.items_count:
        read_replies, decode = with_pyzmq.read_stream, decode_tick
        if shape.long_item:
            read_replies = with_pyzmq.read_long
            decode = roles.image_decoder() if shape.long_item == "image" else memoryview
        read = partial(read_replies, socket, shape.items_count, encode_tick, decode)
        roles.call_blocking(lambda tick: roles.last_of_stream(shape, read(tick)))
    elif shape.callers_count == 1:
        roles.call_blocking(with_pyzmq.requester(socket, encode_tick, decode_tick))
    else:
        request = with_pyzmq.async_requester(socket, encode_tick, decode_tick)
        run_on_best_loop(roles.call_in_tasks(request, shape.callers_count))


JOBS = {"publish": publish, "subscribe": subscribe, "serve": serve, "call": call}
LIBRARY = Library("benchmarks.bus.bus_pyzmq", prepare, SCRIPT)

if __name__ == "__main__":
    if sys.argv[1:]:
        own = roles.own_role()
        JOBS[own.job](own)
    else:
        LIBRARY.serve()
