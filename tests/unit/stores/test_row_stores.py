"""The stores without a server keep the rules of ``RowStoreContract``."""

from pathlib import Path

from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.sqlite import SqliteStore
from zmqcluster.stores.store import Store
from zmqcluster.testing import RowStoreContract


class TestMemoryStore(RowStoreContract):
    def create_database(self, folder: Path) -> Store:
        return MemoryStore()

    def open_store(self, database: Store) -> Store:
        return database


class TestSqliteStore(RowStoreContract):
    def create_database(self, folder: Path) -> Path:
        return folder / "state.db"

    def open_store(self, database: Path) -> Store:
        return SqliteStore(database)
