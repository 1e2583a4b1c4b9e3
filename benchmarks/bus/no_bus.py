"""Baseline no_bus, the limit of a row: the same programs as with zmqcluster, and the least work that connects them.

    bursts, steady   our codec, and one write to a Unix socket for each burst
    frames           one copy into shared memory, and one out of it for each subscriber
    requests         our codec, a future for each request, and one write for each batch
    script           the imports of asyncio, msgpack and pyzmq, and a REQ socket

There are no topics, bounds, timeouts or checks of types, and nothing notices a failure.
"""

from __future__ import annotations

import asyncio
import mmap
import os
import socket
import sys
from collections import deque
from collections.abc import Callable
from typing import Any

import msgspec
import zmq

import zmqcluster as zc
from benchmarks.bus import roles
from benchmarks.bus.driver import Library
from benchmarks.bus.roles import IMAGE_BYTES, Role
from benchmarks.harness.contender import SMALL
from benchmarks.messages.loads import Tick, run_on_best_loop
from zmqcluster.native.codec import decode, encode_declaring
from zmqcluster.support.system.memfd import create_memfd

BATCH_BYTES_MAX = 128 * 1024
REQUESTS_BATCH_MAX = 25  # so that the callers and the server work at the same time
SCRIPT = f"""
import asyncio, sys
import msgpack, zmq

with zmq.Context() as context, context.socket(zmq.REQ) as socket:
    socket.connect("tcp://127.0.0.1:" + sys.argv[1])
    socket.send(msgpack.packb({SMALL!r}))
    msgpack.unpackb(socket.recv())
"""


class Inbox:
    """The datagram socket of one program. A datagram is a list of payloads."""

    def __init__(self, role: Role) -> None:
        self._folder = role.folder
        self._buffer = memoryview(bytearray(BATCH_BYTES_MAX))
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(f"{role.folder}/{role.number}")

    def send(self, number: int, payloads: list[bytes]) -> None:
        self._socket.sendto(msgspec.msgpack.encode(payloads), f"{self._folder}/{number}")

    def receive(self) -> list[bytes]:
        size_bytes = self._socket.recv_into(self._buffer)
        payloads: list[bytes] = msgspec.msgpack.decode(self._buffer[:size_bytes])
        return payloads

    def add_reader(self, callback: Callable[[], None]) -> None:
        asyncio.get_running_loop().add_reader(self._socket, callback)


# --- messages


def burst_sender(role: Role, inbox: Inbox) -> Callable[[list[Any]], None]:
    if role.shape.load != "frames":
        return lambda burst: inbox.send(1, [encode_declaring(tick) for tick in burst])
    descriptor = create_memfd("slot")
    os.ftruncate(descriptor, IMAGE_BYTES)
    os.symlink(f"/proc/{os.getpid()}/fd/{descriptor}", f"{role.folder}/slot")
    slot = mmap.mmap(descriptor, IMAGE_BYTES)

    def send_frame(burst: list[Any]) -> None:
        slot[:] = burst[0].data
        for number in range(1, role.shape.subscribers_count + 1):
            inbox.send(number, [b""])

    return send_frame


def decoder_of(role: Role) -> Callable[[bytes], Any]:
    if role.shape.load != "frames":
        return decode
    with open(f"{role.folder}/slot", "r+b") as file:
        slot = mmap.mmap(file.fileno(), IMAGE_BYTES)
    decode_image = roles.image_decoder()
    return lambda _: decode_image(slot[:])


def burst_receiver(role: Role, inbox: Inbox) -> Callable[[], None]:
    take = roles.new_counter(role.shape)
    decode_payload = decoder_of(role)

    def receive() -> None:
        for payload in inbox.receive():
            take(decode_payload(payload))

    roles.report_ready()
    return receive


def run_blocking(role: Role) -> None:
    if role.job == "publish":
        send = burst_sender(role, Inbox(role))
        for burst in roles.bursts(role.shape):
            send(burst)
        return
    receive = burst_receiver(role, Inbox(role))
    while True:
        receive()


async def publish(role: Role, inbox: Inbox) -> None:
    send = burst_sender(role, inbox)
    async for burst in roles.async_bursts(role.shape):
        send(burst)


async def subscribe(role: Role, inbox: Inbox) -> None:
    inbox.add_reader(burst_receiver(role, inbox))
    await asyncio.Event().wait()


# --- requests


async def serve(_: Role, inbox: Inbox) -> None:
    inbox.add_reader(lambda: inbox.send(1, [encode_declaring(decode(payload)) for payload in inbox.receive()]))
    roles.report_ready()
    await asyncio.Event().wait()


async def call(role: Role, inbox: Inbox) -> None:
    loop = asyncio.get_running_loop()
    batch: list[bytes] = []
    replies: deque[asyncio.Future[Tick]] = deque()

    def flush() -> None:
        if batch:
            inbox.send(0, batch)
            batch.clear()

    def request(tick: Tick) -> asyncio.Future[Tick]:
        if not batch:
            loop.call_soon(flush)
        batch.append(encode_declaring(tick))
        if len(batch) == REQUESTS_BATCH_MAX:
            flush()
        replies.append(loop.create_future())
        return replies[-1]

    def receive() -> None:
        for payload in inbox.receive():
            replies.popleft().set_result(decode(payload))

    inbox.add_reader(receive)
    await roles.call_in_tasks(request, role.shape.callers_count)


def serve_scripts(role: Role) -> None:
    server = zmq.Context.instance().socket(zmq.REP)
    server.bind(f"tcp://127.0.0.1:{role.port}")
    roles.report_ready()
    while True:
        server.send(server.recv())


ASYNC_JOBS = {"publish": publish, "subscribe": subscribe, "serve": serve, "call": call}


def run(role: Role) -> None:
    zc.message(Tick)
    if role.shape.load == "script":
        serve_scripts(role)
    elif role.shape.is_blocking:
        run_blocking(role)
    else:
        run_on_best_loop(ASYNC_JOBS[role.job](role, Inbox(role)))


LIBRARY = Library("benchmarks.bus.no_bus", lambda system: None, SCRIPT)

if __name__ == "__main__":
    if sys.argv[1:]:
        run(roles.own_role())
    else:
        LIBRARY.serve()
