"""Stored queues with their defaults, on SQLite and on PostgreSQL."""

from __future__ import annotations

import os
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from benchmarks.queues.servers import running_postgres
from benchmarks.queues.trial import Trial, serve_trials


@contextmanager
def new_trial(store: str) -> Iterator[Trial]:
    with tempfile.TemporaryDirectory() as folder:
        os.environ.update(ZMQCLUSTER_COOKIE=secrets.token_hex(16), ZMQCLUSTER_RUN_DIR=folder)
        with running_postgres() if store == "postgres" else nullcontext(f"{folder}/queues.db") as address:
            yield Trial("benchmarks.queues.programs_ours", address)


if __name__ == "__main__":
    serve_trials(new_trial)
