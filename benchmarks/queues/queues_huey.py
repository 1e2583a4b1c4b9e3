"""Baseline huey: ``SqliteHuey`` without results. It deletes a task before it runs it, so a crash loses that task.

As with stored queues, producers sync each commit to disk, and consumers do not.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from huey import SqliteHuey

from benchmarks.queues import roles
from benchmarks.queues.trial import WAIT_S_MAX, Trial, serve_trials

POLL_S = 0.01  # by default it backs off from 0.1 s to 10 s


@contextmanager
def new_trial(_: str) -> Iterator[Trial]:
    with tempfile.TemporaryDirectory() as folder:
        yield Trial("benchmarks.queues.queues_huey", f"{folder}/huey.db")


def run(job: str, path: str, queue: str) -> None:
    huey = SqliteHuey(queue, filename=path, fsync=job != "consume", results=False, timeout=WAIT_S_MAX)
    enqueue = huey.task()(roles.handle)
    if job == "consume":
        roles.wait_for_the_start()
        huey.create_consumer(periodic=False, initial_delay=POLL_S, max_delay=POLL_S).run()
    elif job != "declare":
        roles.enqueue_blocking(job, enqueue)


if __name__ == "__main__":
    if sys.argv[1:]:
        run(*sys.argv[1:])
    else:
        serve_trials(new_trial)
