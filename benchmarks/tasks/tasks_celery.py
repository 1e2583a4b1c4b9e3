"""Baseline celery: Redis is the broker and keeps the results. It has its defaults, so it flushes no task to disk."""

from __future__ import annotations

import os
import tempfile

from celery import Celery

from benchmarks.harness.peer import free_ports
from benchmarks.messages.loads import running_broker
from benchmarks.tasks.loads import RUNNING, Queue, note_start

WORKER = [
    *("-m", "celery", "--app", "benchmarks.tasks.tasks_celery", "--quiet", "worker"),
    *("--concurrency", str(RUNNING), "--prefetch-multiplier", "64"),
    *("--without-mingle", "--without-gossip", "--without-heartbeat"),
]

app = Celery(task_acks_late=True)  # as with the others, a task whose worker is lost runs again
empty_task = app.task(note_start, name="empty_task")


def main(redis_folder: str) -> None:
    port = free_ports(1)[0]
    url = f"redis://127.0.0.1:{port}"
    os.environ.update(CELERY_BROKER_URL=url, CELERY_RESULT_BACKEND=url, C_FORCE_ROOT="1")
    server = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", redis_folder]
    with running_broker(server, port):
        Queue(enqueue, WORKER).serve()


def enqueue(enqueued_s: float) -> None:
    empty_task.delay(enqueued_s)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(folder)
