"""SqlStore: the schema that the SQLite and PostgreSQL stores have beside ``RowStore``. See migrations.py."""

import asyncio
import logging
from abc import ABC, abstractmethod
from typing import NamedTuple

from zmqcluster.errors import ConfigError
lazy from zmqcluster.stores.queues.database import QueueDatabase

log = logging.getLogger("zmqcluster.durable")

PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 5.0
DROPPED = (
    "this database has had a store, but its table {table} has been dropped, so workers would start without their data. "
    "Restore a backup of the database. To accept the loss instead, run the SQL command '{command}'. Alembic's "
    "autogenerate drops tables that have no model: see docs/operation/postgresql.md"
)
NO_TABLES = "has no tables of zmqcluster: name the store that the program uses"
WAITING = "%r: its migration waits, and is retried; commits continue: %s"


class NotMigrated(ConfigError):
    """A migration cannot be applied until somebody acts. The store works as it did before."""


class MayNotMigrate(NotMigrated):
    """The role has no right to change the tables."""


class RowLocked(TimeoutError):
    """A commit was rolled back, because another transaction has locked one of its rows. The store works."""


class Schema(NamedTuple):
    """How many migrations a store has, and how many this release knows. A later release may have applied more."""

    applied_count: int
    known_count: int

    def check_known(self, store: object) -> None:
        """Raise ConfigError if the store may have tables that a backup would leave out, or a restore would keep."""
        if self.applied_count > self.known_count:
            raise ConfigError(
                f"{store} has {self.applied_count} migrations, and this release knows {self.known_count}: use the "
                "later release of zmqcluster that has migrated it"
            )


class SqlStore(ABC):
    """A store that creates its tables at the first use, and has an older schema until ``migrate`` is called."""

    only_reads = False

    def restrict_to_reading(self) -> None:
        """Let the store create nothing. Call this before its first use."""
        self.only_reads = True

    @abstractmethod
    def duplicate(self) -> SqlStore:
        """Return another object for the same database, which has no connection yet."""

    @abstractmethod
    def queue_database(self, *, is_synced: bool) -> QueueDatabase:
        """Return a further connection, for stored queues. Unless it ``is_synced``, its commits wait for no disk."""

    @abstractmethod
    async def identity(self) -> str: ...

    @abstractmethod
    async def close(self) -> None: ...

    @abstractmethod
    async def schema(self) -> Schema:
        """Raises as the methods of ``Store`` do."""

    @abstractmethod
    async def _apply_next(self) -> None:
        """Apply the next migration, if there is one. Raises OSError if a retry may succeed, and NotMigrated."""

    async def migration_script(self) -> str:
        """Return the SQL of the missing migrations, and change nothing. Raises as the methods of ``Store`` do."""
        raise ConfigError(f"{self!r} has no roles, so it needs no SQL: a node migrates it, or upgrade without --sql")

    async def migrate(self) -> Schema:
        """Apply the migrations that are missing, or wait while another process does. It may be cancelled at any time.

        Raises:
            ConfigError: the store cannot be used, or, as NotMigrated, not be migrated.
        """
        pause_s = PAUSE_S_MIN
        while True:
            try:
                schema = await self.schema()
                if schema.applied_count >= schema.known_count:
                    return schema
                await self._apply_next()
            except OSError as problem:
                await asyncio.sleep(pause_s)
                if pause_s < PAUSE_S_MAX <= 2 * pause_s:
                    log.warning(WAITING, self, problem)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)
