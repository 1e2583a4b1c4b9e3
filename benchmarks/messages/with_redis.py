"""Baseline redis: redis-py with hiredis and a Redis server, over TCP without encryption. See ``make bench-peers``.

Both ends use a bare ``Connection``, and the server sends the publisher no replies. That is several times as fast as the
usual ``pipeline`` and ``pubsub().listen()``.
"""

from __future__ import annotations

import sys
from functools import partial

from hiredis import pack_command
from redis.asyncio import Connection

from benchmarks.harness.peer import free_ports
from benchmarks.messages import loads
from benchmarks.messages.loads import BATCH, LAST_ID, TOPIC, Requests, confirm, confirm_batch
from benchmarks.messages.peers import decode, encode, serve_broadcasts

CHANNEL = TOPIC.encode()
SERVER = ("redis-server", "--bind", "127.0.0.1", "--save", "", "--loglevel", "warning")


def connection_to(port: int) -> Connection:
    return Connection(host="127.0.0.1", port=port, protocol=2, socket_timeout=None)  # a timeout costs a timer per read


async def publish(requests: Requests, subscribers_count: int) -> None:
    port = free_ports(1)[0]
    connection = connection_to(port)

    async def send_batch() -> None:
        commands = [pack_command((b"PUBLISH", CHANNEL, encode(tick))) for tick in BATCH]
        await connection.send_packed_command(b"".join(commands))

    with loads.running_broker([*SERVER, "--port", str(port)], port):
        async with loads.running_subscribers(
            subscribers_count, "benchmarks.messages.with_redis", str(port)
        ) as subscribers:
            await connection.send_command("CLIENT", "REPLY", "OFF")
            await loads.answer_rounds(requests, partial(subscribers.deliveries_per_s, send_batch))
            await connection.disconnect()


async def subscribe(port: int) -> None:
    connection = connection_to(port)
    await connection.send_command("SUBSCRIBE", CHANNEL)
    await connection.read_response()
    confirm()
    count = 0
    while True:
        _kind, _channel, payload = await connection.read_response()
        count += 1
        if decode(payload).id == LAST_ID:
            confirm_batch(count)
            count = 0


if __name__ == "__main__":
    if sys.argv[1:]:
        loads.run_on_best_loop(subscribe(int(sys.argv[1])))
    else:
        serve_broadcasts(publish)
