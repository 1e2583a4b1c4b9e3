"""Baseline pyzmq: blocking sockets, over ipc or over TCP with CURVE.

Messages use PUB and SUB, a queue or a pipeline PUSH and PULL, and requests DEALER and ROUTER.
"""

from __future__ import annotations

import asyncio
import itertools
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import zmq

from benchmarks.bus import roles
from benchmarks.bus.driver import Library, System
from benchmarks.bus.roles import FEED, TICK, Role, decode_tick, encode_tick
from benchmarks.messages.loads import Tick, run_on_best_loop

PREFIX = FEED.encode()
REQUEST_ID_BYTES = 4
SOCKET_BUFFER_BYTES = 4 << 20
SCRIPT = f"""
import sys, zmq

with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
    socket.connect("ipc://" + sys.argv[2] + "/0")
    socket.send({bytes(REQUEST_ID_BYTES) + encode_tick(TICK)!r})
    socket.recv()
"""


def prepare(system: System) -> None:
    _, secret_key = zmq.curve_keypair()
    Path(system.folder, "key").write_bytes(secret_key)


def address_of(role: Role, number: int = 0) -> str:
    if role.shape.is_encrypted:
        return f"tcp://127.0.0.1:{role.port if role.number == 0 else role.dialled_port}"
    return f"ipc://{role.folder}/{number}"


def new_socket(role: Role, kind: int) -> zmq.Socket[bytes]:
    socket = zmq.Context.instance().socket(kind)
    if not role.shape.payload_bytes:  # a pipeline keeps the default, which gives it back-pressure
        socket.hwm = 0
    if role.shape.load == "frames" or role.shape.long_item:
        socket.sndbuf = SOCKET_BUFFER_BYTES
        socket.rcvbuf = SOCKET_BUFFER_BYTES
    if role.shape.is_encrypted:
        secret_key = Path(role.folder, "key").read_bytes()
        socket.curve_secretkey = secret_key
        socket.curve_publickey = zmq.curve_public(secret_key)
        if role.number == 0:
            socket.curve_server = True
        else:
            socket.curve_serverkey = zmq.curve_public(secret_key)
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


def publish(role: Role) -> None:
    socket, awaited_count = publisher_socket(role)
    send = super(zmq.Socket, socket).send  # the compiled method, without its wrapper in Python
    encode, _ = roles.codec_of(role.shape)
    for burst in roles.bursts(role.shape):
        while awaited_count:
            socket.recv()
            awaited_count -= 1
        if role.shape.load == "frames":
            socket.send_multipart([PREFIX, *burst], copy=False)
        elif role.shape.payload_bytes:
            for value in burst:
                send(encode(value))
        else:
            for value in burst:
                send(PREFIX + encode(value))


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
        decode_image = roles.image_decoder()
        while True:
            take(decode_image(socket.recv_multipart(copy=False)[1]))
    receive = socket.recv
    _, decode = roles.codec_of(role.shape)
    while role.shape.payload_bytes:
        take(decode(receive()))
    start = len(PREFIX)
    while True:
        take(decode(receive()[start:]))


def server_socket(role: Role) -> zmq.Socket[bytes]:
    socket = new_socket(role, zmq.ROUTER)
    socket.bind(address_of(role, role.number))
    return socket


def serve(role: Role) -> None:
    socket = server_socket(role)
    send = super(zmq.Socket, socket).send
    receive = socket.recv
    more = int(zmq.SNDMORE)
    long_item = roles.long_item_of(role.shape)
    roles.report_ready()
    if role.shape.token_s:
        run_on_best_loop(serve_tokens(role, socket))
    while role.shape.long_item:
        caller, _ = socket.recv_multipart()
        for _ in range(role.shape.items_count):
            socket.send_multipart([caller, long_item], copy=False)
    while role.shape.items_count:
        caller = receive()
        tick = decode_tick(receive())
        for _ in range(role.shape.items_count):
            send(caller, more)
            send(encode_tick(tick))
    while True:
        caller = receive()
        request = receive()
        send(caller, more)
        send(request[:REQUEST_ID_BYTES] + encode_tick(decode_tick(request[REQUEST_ID_BYTES:])))


def watch(socket: zmq.Socket[bytes], on_frame: Callable[[], None]) -> Callable[[], None]:
    """Read a socket on the running loop. Call the result after each send, which may consume the descriptor's event."""
    get, events, readable = super(zmq.Socket, socket).get, int(zmq.EVENTS), int(zmq.POLLIN)

    def drain() -> None:
        while get(events) & readable:
            on_frame()

    asyncio.get_running_loop().add_reader(socket.fileno(), drain)
    return drain


async def serve_tokens(role: Role, socket: zmq.Socket[bytes]) -> None:
    send, more = super(zmq.Socket, socket).send, int(zmq.SNDMORE)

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
    socket = caller_socket(role)
    send = super(zmq.Socket, socket).send
    receive = socket.recv
    numbers = itertools.count()
    replies: dict[bytes, bytes] = {}

    def request_alone(tick: Tick) -> Tick:
        send(next(numbers).to_bytes(REQUEST_ID_BYTES) + encode_tick(tick))
        return decode_tick(receive()[REQUEST_ID_BYTES:])

    async def request(tick: Tick) -> Tick:
        """As with Zenoh, a task blocks the loop for its reply. It has no timeout."""
        request_id = next(numbers).to_bytes(REQUEST_ID_BYTES)
        send(request_id + encode_tick(tick))
        await asyncio.sleep(0)  # the other callers send theirs
        while request_id not in replies:
            reply = receive()
            replies[reply[:REQUEST_ID_BYTES]] = reply[REQUEST_ID_BYTES:]
        return decode_tick(replies.pop(request_id))

    def read_stream(tick: Tick) -> Tick:
        send(encode_tick(tick))
        return roles.last_of_stream(role.shape, [decode_tick(receive()) for _ in range(role.shape.items_count)])

    def read_long_stream(view: Callable[[zmq.Frame], object], tick: Tick) -> Tick:
        send(encode_tick(tick))
        return roles.last_of_stream(role.shape, (view(receive(copy=False)) for _ in range(role.shape.items_count)))

    if role.shape.token_s:
        run_on_best_loop(read_tokens(role, socket))
    elif role.shape.long_item:
        view = roles.image_decoder() if role.shape.long_item == "image" else memoryview
        roles.call_blocking(partial(read_long_stream, view))
    elif role.shape.items_count:
        roles.call_blocking(read_stream)
    elif role.shape.callers_count == 1:
        roles.call_blocking(request_alone)
    else:
        run_on_best_loop(roles.call_in_tasks(request, role.shape.callers_count))


JOBS = {"publish": publish, "subscribe": subscribe, "serve": serve, "call": call}
LIBRARY = Library("benchmarks.bus.bus_pyzmq", prepare, SCRIPT)

if __name__ == "__main__":
    if sys.argv[1:]:
        own = roles.own_role()
        JOBS[own.job](own)
    else:
        LIBRARY.serve()
