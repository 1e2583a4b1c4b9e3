"""Baseline redis: a consumer group of Redis Streams, with ``appendfsync always``, over a Unix socket.

The programs use bare connections of redis-py with hiredis. A member sends an acknowledgement together with its next
read, and concurrent tasks share one pipeline, and so one sync.
"""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

import redis
import redis.asyncio
from hiredis import pack_command

from benchmarks.harness.peer import free_ports
from benchmarks.messages.loads import run_on_best_loop, running_broker
from benchmarks.messages.with_redis import SERVER
from benchmarks.queues import roles
from benchmarks.queues.trial import Trial, serve_trials


@contextmanager
def new_trial(*, is_synced: bool) -> Iterator[Trial]:
    port = free_ports(1)[0]
    with tempfile.TemporaryDirectory() as folder:
        path = f"{folder}/redis.socket"
        command = [*SERVER, "--port", str(port), "--unixsocket", path, "--dir", folder, "--appendonly", "yes"]
        if is_synced:
            command += ["--appendfsync", "always"]
        with running_broker(command, port):
            yield Trial("benchmarks.queues.queues_redis", path)


def add_command(queue: str, payload: bytes) -> bytes:
    return pack_command(("XADD", queue, "*", "value", payload))


async def enqueue_together(path: str, queue: str) -> None:
    connection = redis.asyncio.UnixDomainSocketConnection(path=path, protocol=2, socket_timeout=None)
    loop = asyncio.get_running_loop()
    waiting: asyncio.Queue[tuple[bytes, asyncio.Future[object]]] = asyncio.Queue()

    def enqueue(payload: bytes) -> asyncio.Future[object]:
        answer = loop.create_future()
        waiting.put_nowait((add_command(queue, payload), answer))
        return answer

    async def send_batches() -> None:
        while True:
            batch = [await waiting.get()]
            batch += [waiting.get_nowait() for _ in range(waiting.qsize())]
            await connection.send_packed_command(b"".join(command for command, _ in batch))
            for _, answer in batch:
                answer.set_result(await connection.read_response())

    async with asyncio.TaskGroup() as tasks:
        sending = tasks.create_task(send_batches())
        await roles.enqueue_together(enqueue)
        sending.cancel()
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
    else:
        for payload in roles.payloads(job):
            connection.send_packed_command([add_command(queue, payload)])
            connection.read_response()


if __name__ == "__main__":
    if sys.argv[1:]:
        run(*sys.argv[1:])
    else:
        serve_trials(lambda _: new_trial(is_synced=True))
