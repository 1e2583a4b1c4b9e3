"""The contract tests for the example store, on a real Redis."""

from __future__ import annotations

from pathlib import Path

from examples.redis_store import RedisStore
from tests.support.stores.redis_server import redis_server
from zmqcluster.stores.store import Store
from zmqcluster.testing import ServerStoreContract


class RedisContract(ServerStoreContract):
    appendonly = "yes"

    def store_of(self, url: str) -> Store:
        return RedisStore(url)

    def create_database(self, folder: Path) -> int:
        return next(redis_server(self.appendonly).numbers)

    def open_store(self, database: int) -> Store:
        return self.store_of(f"unix://{self.server_address(database)}?db={database}&{self._timeouts()}")

    def server_address(self, database: int) -> str:
        return redis_server(self.appendonly).socket

    def open_store_at(self, database: int, host: str, port: int) -> Store:
        return self.store_of(f"redis://{host}:{port}/{database}?{self._timeouts()}")

    def crash_server(self, database: int) -> None:
        redis_server(self.appendonly).kill()
        redis_server(self.appendonly).start()

    def _timeouts(self) -> str:
        """A busy test process can pause for longer than the default of 5 s. Unlike a node, a test does not retry."""
        return f"socket_timeout={self.timeout_s}&socket_connect_timeout={self.timeout_s}"
