"""The database servers of a trial. Each ends with its trial, so that its maintenance does not slow the next one."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager

from benchmarks.harness.peer import free_ports
from benchmarks.messages.loads import running_broker


@contextmanager
def running_redis(*, is_synced: bool) -> Iterator[str]:
    """Yield the path of its Unix socket."""
    port = free_ports(1)[0]
    with tempfile.TemporaryDirectory() as folder:
        path = f"{folder}/redis.socket"
        command = [
            *("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--unixsocket", path, "--dir", folder),
            *("--save", "", "--loglevel", "warning", "--appendonly", "yes"),
            *("--appendfsync", "always" if is_synced else "everysec"),
        ]
        with running_broker(command, port):
            yield path


@contextmanager
def running_postgres() -> Iterator[str]:
    """Yield its URL."""
    from tests.support.postgres_server import Server  # it imports pytest, which the measured programs do not need

    with closing(Server()) as server:
        server.start()
        yield server.url
