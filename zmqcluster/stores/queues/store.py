"""``QueueStore``: the two connections with which a node or a command reaches the stored queues of its store."""

import asyncio
import logging
from weakref import WeakSet

from zmqcluster.errors import ConfigError
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.migrations import WITH_QUEUES
from zmqcluster.stores.queues.database import SHORT_LOCK_S, QueueDatabase
from zmqcluster.stores.sql_store import SqlStore
from zmqcluster.stores.sqlite.queue_database import MemoryQueueDatabase
from zmqcluster.stores.sqlite.store import SqliteStore
from zmqcluster.stores.store import Store
from zmqcluster.support.own_command import own_command

log = logging.getLogger("zmqcluster.bus")

NEEDED = (
    "stored queues need SQLite or PostgreSQL, and this node has {found}. Give all programs the same store, as in "
    "zc.Bus('docs', store='docs.db'), or set ZMQCLUSTER_STORE"
)
CREATED = "%s did not exist, so it is a new, empty store"

_open_stores: WeakSet[QueueStore] = WeakSet()


def is_open_in_program(identity: str) -> bool:
    """In any thread: return whether any node of this program uses the queues of that store."""
    return any(each.identity == identity for each in _open_stores.copy())


class QueueStore:
    """Call ``open`` before any transaction. Raises ConfigError for a store that cannot have queues.

    Attributes:
        synced: its commits return when they are on disk.
        unsynced: for the consumers of unordered queues. A crash may undo its last commits, which repeats messages.
        identity: that of the store, once it is open.
    """

    synced: QueueDatabase
    unsynced: QueueDatabase

    def __init__(self, store: Store | None) -> None:
        if isinstance(store, SqlStore):
            self.synced = store.queue_database(is_synced=True)
            self.unsynced = store.queue_database(is_synced=False)
        elif isinstance(store, MemoryStore):
            self.synced = self.unsynced = MemoryQueueDatabase(store.run_on_queues)
        elif store is None or getattr(store, "is_in_cluster", False):
            raise ConfigError(NEEDED.format(found="no store=, or only 'copies'"))
        else:
            raise ConfigError(NEEDED.format(found=f"the custom store {type(store).__name__}"))
        self.identity = ""
        self._store: SqlStore | MemoryStore = store
        self._opening = asyncio.Lock()

    def __repr__(self) -> str:
        return repr(self._store)

    def command(self, *options: str) -> str:
        """Return the command ``queues`` for this store."""
        return own_command("queues", *_store_options(self._store), *options)

    async def open(self, *, may_migrate: bool = True) -> bool:
        """Return whether the store has the tables. Idempotent. Raises OSError and ConfigError."""
        async with self._opening:
            if self.identity:
                return True
            if isinstance(self._store, MemoryStore):
                self.identity = "memory"
            else:
                self.identity = await _prepare(self._store.duplicate(), may_migrate)
            _open_stores.add(self)
            return bool(self.identity)

    async def close(self) -> None:
        _open_stores.discard(self)
        await self.unsynced.close()
        await self.synced.close()


def _store_options(store: object) -> list[str]:
    """A URL may have a password, so it is left to the settings."""
    return [f"--store={store.path}"] if isinstance(store, SqliteStore) else []


async def _prepare(store: SqlStore, may_migrate: bool) -> str:
    """Return the identity of a store that has the tables, or else "". Close the store, which frees its connection."""
    new_path = store.path if isinstance(store, SqliteStore) and not store.path.exists() else None
    if isinstance(store, SqliteStore) and may_migrate:
        store.limit_lock_waits(SHORT_LOCK_S)
    if not may_migrate:
        if new_path is not None:
            return ""
        store.restrict_to_reading()
    try:
        schema = await store.schema()
        if new_path is not None:
            log.warning(CREATED, new_path)
        if schema.applied_count < WITH_QUEUES:
            if not may_migrate:
                return ""
            await store.migrate()
        return await store.identity()
    finally:
        await asyncio.shield(store.close())
