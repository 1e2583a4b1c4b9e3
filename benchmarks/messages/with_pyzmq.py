"""Baseline pyzmq: PUB/SUB over TCP without encryption, with the topic and the message in one frame.

Both ends use plain sockets while these have work, and asyncio only to wait: a future for each message is much slower.
"""

from __future__ import annotations

import sys
from functools import partial

import zmq
import zmq.asyncio

from benchmarks.messages import loads
from benchmarks.messages.loads import BATCH, LAST_ID, TOPIC, Requests, confirm, confirm_batch
from benchmarks.messages.peers import decode, encode, serve_broadcasts

PREFIX = f"{TOPIC} ".encode()
NOBLOCK = int(zmq.NOBLOCK)


async def publish(requests: Requests, subscribers_count: int) -> None:
    async def send_batch() -> None:
        for tick in BATCH:
            send(PREFIX + encode(tick))  # never blocks

    with zmq.Context() as context, context.socket(zmq.XPUB) as socket:  # a PUB that reports its subscriptions
        send = socket.send
        socket.xpub_verbose = True
        socket.sndhwm = 0  # the window bounds the queue, and nothing is dropped
        socket.linger = 0
        socket.bind("tcp://127.0.0.1:*")
        address = socket.last_endpoint.decode()
        async with loads.running_subscribers(
            subscribers_count, "benchmarks.messages.with_pyzmq", address
        ) as subscribers:
            for _ in range(subscribers_count):
                socket.recv()
            await loads.answer_rounds(requests, partial(subscribers.deliveries_per_s, send_batch))


async def subscribe(address: str) -> None:
    socket = zmq.Context.instance().socket(zmq.SUB)
    socket.rcvhwm = 0
    socket.subscribe(PREFIX)
    socket.connect(address)
    waiting = zmq.asyncio.Socket.from_socket(socket)
    confirm()
    receive = socket.recv
    prefix_bytes = len(PREFIX)
    count = 0
    while True:
        try:
            frame = receive(NOBLOCK)
        except zmq.Again:
            await waiting.poll()
            continue
        count += 1
        if decode(frame[prefix_bytes:]).id == LAST_ID:
            confirm_batch(count)
            count = 0


if __name__ == "__main__":
    if sys.argv[1:]:
        loads.run_on_best_loop(subscribe(sys.argv[1]))
    else:
        serve_broadcasts(publish)
