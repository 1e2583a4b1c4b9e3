"""Baseline dramatiq: its Redis broker with ``appendfsync always``, over a Unix socket. Delivery is at least once.

Its messages are JSON, so they carry the payload as Base64 text.
"""

from __future__ import annotations

import base64
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.middleware import Retries

from benchmarks.queues import roles
from benchmarks.queues.servers import running_redis
from benchmarks.queues.trial import Trial, serve_trials

THREADS_COUNT = 8
PREFETCH_COUNT = 1_000  # by default two for each thread
POLL_MS = 10  # by default it backs off to a second


@contextmanager
def new_trial(_: str) -> Iterator[Trial]:
    with running_redis(is_synced=True) as path:
        yield Trial("benchmarks.queues.queues_dramatiq", path)


def handle(text: str) -> None:
    roles.handle(base64.b64decode(text))


def run(job: str, path: str, queue: str) -> None:
    broker = RedisBroker(url=f"unix://{path}?max_connections=200", middleware=[Retries()])
    actor = dramatiq.actor(handle, queue_name=queue, broker=broker)

    def enqueue(payload: bytes) -> None:
        actor.send(base64.b64encode(payload).decode())

    if job == "consume":
        worker = dramatiq.Worker(broker, worker_threads=THREADS_COUNT, worker_timeout=POLL_MS)
        worker.queue_prefetch = PREFETCH_COUNT
        roles.wait_for_the_start()
        worker.start()
        signal.pause()
    elif job != "declare":
        roles.enqueue_blocking(job, enqueue)


if __name__ == "__main__":
    if sys.argv[1:]:
        run(*sys.argv[1:])
    else:
        serve_trials(new_trial)
