"""Baseline redis: a consumer group of Redis Streams, with ``appendfsync always``, over a Unix socket.

The programs use bare connections of redis-py with hiredis. A consumer sends an acknowledgement together with its next
read, and concurrent tasks share one pipeline, and so one sync.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import redis
import redis.asyncio
from hiredis import pack_command

from benchmarks.messages.loads import run_on_best_loop
from benchmarks.queues import roles
from benchmarks.queues.servers import running_redis
from benchmarks.queues.trial import Trial, serve_trials


@contextmanager
def new_trial(*, is_synced: bool) -> Iterator[Trial]:
    with running_redis(is_synced=is_synced) as path:
        yield Trial("benchmarks.queues.queues_redis", path)


def add_command(queue: str, payload: bytes) -> bytes:
    return pack_command(("XADD", queue, "*", "value", payload))


async def enqueue_together(path: str, queue: str) -> None:
    connection = redis.asyncio.UnixDomainSocketConnection(path=path, protocol=2, socket_timeout=None)

    async def enqueue_batch(payloads: list[bytes]) -> None:
        await connection.send_packed_command(b"".join(add_command(queue, each) for each in payloads))
        for _ in payloads:
            await connection.read_response()

    await roles.enqueue_in_shared_batches(enqueue_batch)
    await connection.disconnect()


def consume(connection: redis.UnixDomainSocketConnection, queue: str) -> None:
    read = pack_command(("XREADGROUP", "GROUP", queue, os.getpid(), "COUNT", 1, "BLOCK", 0, "STREAMS", queue, ">"))
    roles.wait_for_the_start()
    connection.send_packed_command([read])
    while True:
        [(_, [(number, (_, payload))])] = connection.read_response()
        roles.handle(payload)
        connection.send_packed_command([pack_command(("XACK", queue, queue, number)) + read])
        connection.read_response()


def run(job: str, path: str, queue: str) -> None:
    if job == "enqueue_100":
        run_on_best_loop(enqueue_together(path, queue))
        return
    connection = redis.UnixDomainSocketConnection(path=path, protocol=2, socket_timeout=None)
    if job == "declare":
        connection.send_command("XGROUP", "CREATE", queue, queue, "0", "MKSTREAM")
        connection.read_response()
    elif job == "consume":
        consume(connection, queue)
    elif job == "enqueue_many":
        for batch in roles.batches():
            connection.send_packed_command([b"".join(add_command(queue, each) for each in batch)])
            for _ in batch:
                connection.read_response()
    else:
        for payload in roles.payloads(job):
            connection.send_packed_command([add_command(queue, payload)])
            connection.read_response()


if __name__ == "__main__":
    if sys.argv[1:]:
        run(*sys.argv[1:])
    else:
        serve_trials(lambda _: new_trial(is_synced=True))
