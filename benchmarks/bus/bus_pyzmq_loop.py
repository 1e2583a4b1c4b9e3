"""Baseline pyzmq_loop: the sockets of bus_pyzmq.py, on an event loop wherever zmqcluster's program has an AsyncBus.

The loop calls a function that receives until the socket is empty. No socket has a high-water mark, so no send blocks.
"""

import asyncio
import itertools
import sys
from collections.abc import AsyncIterator, Callable
from functools import partial

import zmq

from benchmarks.bus import bus_pyzmq, roles
from benchmarks.bus.driver import Library
from benchmarks.bus.roles import Role, decode_tick, encode_tick
from benchmarks.messages.loads import Tick, run_on_best_loop
from zmqcluster.tools.bench import with_pyzmq
from zmqcluster.tools.bench.with_bus import FEED
from zmqcluster.tools.bench.with_pyzmq import PREFIX, REQUEST_ID_BYTES, compiled_send

MORE = int(zmq.SNDMORE)
NOBLOCK = int(zmq.NOBLOCK)


def add_reader(socket: zmq.Socket[bytes], read_all: Callable[[], None]) -> Callable[[], None]:
    """Call ``read_all``, which ends with Again, whenever the socket may be readable.

    Call the result after a send from elsewhere, because a send may consume the descriptor's event.
    """

    def drain() -> None:
        try:  # noqa: SIM105  suppress would cost the baseline time
            read_all()
        except zmq.Again:
            pass

    asyncio.get_running_loop().add_reader(socket.fileno(), drain)
    drain()
    return drain


async def publish(role: Role) -> None:
    socket, awaited_count = bus_pyzmq.publisher_socket(role)
    send = compiled_send(socket)
    async for burst in roles.async_bursts(role.shape):
        while awaited_count:
            socket.recv()
            awaited_count -= 1
        if role.shape.load == "frames":
            socket.send_multipart([PREFIX, *burst], copy=False)
        else:
            for value in burst:
                send(PREFIX + encode_tick(value))


async def subscribe(role: Role) -> None:
    socket = bus_pyzmq.subscriber_socket(role)
    take = roles.new_counter(role.shape)
    if role.shape.load == "frames" and role.topic == FEED:
        add_reader(socket, partial(with_pyzmq.subscribe_long, socket, take, roles.image_decoder(), NOBLOCK))
    else:
        add_reader(socket, partial(with_pyzmq.subscribe, partial(socket.recv, NOBLOCK), take, decode_tick))
    roles.report_ready()
    await asyncio.Event().wait()


async def serve(role: Role) -> None:
    socket = bus_pyzmq.server_socket(role)
    send, receive = compiled_send(socket), socket.recv

    async def repeat(tick: Tick) -> AsyncIterator[Tick]:
        for _ in range(role.shape.items_count):
            yield tick

    async def send_stream(caller: bytes, request: bytes) -> None:
        async for tick in repeat(decode_tick(request)):
            send(caller, MORE)
            send(encode_tick(tick))
        drain()

    def read_all() -> None:
        while role.shape.items_count:
            tasks.create_task(send_stream(receive(NOBLOCK), receive()))
        while True:
            caller = receive(NOBLOCK)
            request = receive()
            send(caller, MORE)
            send(request[:REQUEST_ID_BYTES] + encode_tick(decode_tick(request[REQUEST_ID_BYTES:])))

    async with asyncio.TaskGroup() as tasks:
        drain = add_reader(socket, read_all)
        roles.report_ready()
        await asyncio.Event().wait()


async def call(role: Role) -> None:
    socket = bus_pyzmq.caller_socket(role)
    send, receive = compiled_send(socket), socket.recv
    loop = asyncio.get_running_loop()
    numbers = itertools.count()
    futures: dict[bytes, asyncio.Future[Tick]] = {}
    is_drain_due = False

    def read_all() -> None:
        nonlocal is_drain_due
        is_drain_due = False
        while True:
            reply = receive(NOBLOCK)
            futures.pop(reply[:REQUEST_ID_BYTES]).set_result(decode_tick(reply[REQUEST_ID_BYTES:]))

    def request(tick: Tick) -> asyncio.Future[Tick]:
        nonlocal is_drain_due
        request_id = next(numbers).to_bytes(REQUEST_ID_BYTES)
        future = futures[request_id] = loop.create_future()
        send(request_id + encode_tick(tick))
        if not is_drain_due:  # once for all tasks that send in this turn of the loop
            is_drain_due = True
            loop.call_soon(drain)
        return future

    drain = add_reader(socket, read_all)
    await roles.call_in_tasks(request, role.shape.callers_count)


def run(role: Role) -> None:
    if role.job == "call" and role.shape.callers_count == 1:  # as in bus_ours.py
        bus_pyzmq.call(role)
    else:
        run_on_best_loop(JOBS[role.job](role))


JOBS = {"publish": publish, "subscribe": subscribe, "serve": serve, "call": call}
LIBRARY = Library("benchmarks.bus.bus_pyzmq_loop", bus_pyzmq.prepare)

if __name__ == "__main__":
    if sys.argv[1:]:
        run(roles.own_role())
    else:
        LIBRARY.serve()
