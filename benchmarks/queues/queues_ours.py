"""Stored queues with their defaults, on SQLite and on PostgreSQL."""

from __future__ import annotations

import os
import secrets
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

from benchmarks.queues.trial import Trial, serve_trials
from tests.support.postgres_server import Server


@contextmanager
def new_trial(store: str) -> Iterator[Trial]:
    """PostgreSQL ends with the trial, so that its vacuum does not slow the next contender."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        os.environ.update(ZMQCLUSTER_COOKIE=secrets.token_hex(16), ZMQCLUSTER_RUN_DIR=folder)
        address = f"{folder}/queues.db"
        if store == "postgres":
            server = stack.enter_context(closing(Server()))
            server.start()
            address = server.url
        yield Trial("benchmarks.queues.programs_ours", address)


if __name__ == "__main__":
    serve_trials(new_trial)
