"""StoreUpgrade: migrates and repairs an older store when a node has opened it, before the node's first load.

With ``store="copies"`` there is nothing to migrate, but the program fails if it finds a node that is too old to join
it: the states are in the memory of the old nodes, and a rolling upgrade that continued would lose them.

The node serves after START_S at the latest, with the schema that the store has then. Clients and the hidden nodes of
commands change nothing.

A repeating alarm is *stalled* if release 0.1.0 has rung it. That release keeps the schedule but removes the alarm, so
the worker is never due again. The repair makes the worker due, and the worker resumes its schedule when it starts.
Release 0.2 left a *marker*, a state of its own, for each kind with repeating alarms. The repair searches these kinds,
and records in the marker that it has finished. So a search that was killed is repeated by the next node.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from zmqcluster.core import encode
from zmqcluster.core import self as current_pid
from zmqcluster.durable.cleanup.stored_state import StoredState, edit_stored
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.state.state_format import ALARMS, REPEATS, entry_of, stalled_repeats
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.network.protocol.session.handshake import CLIENT, HIDDEN, TOO_OLD
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import fail_program
from zmqcluster.runtime.old_nodes import find_old_nodes
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.stores.sql_store import Schema, SqlStore
from zmqcluster.stores.store import Change, Key

log = logging.getLogger("zmqcluster.durable")

START_S = 2.0  # enough for a small store, which is thus migrated also by a program that ends at once
RETRY_S = 5.0
MARKER = "zc.repeats"  # the kind of the markers, whose names are kinds of servers
SEARCHED = encode({"searched": True})
AT_ONCE_MS = 1
BESIDE_OLD_NODES = "this node does not use {store!r}, because {old} {too_old}"
NOT_MIGRATED = "%r works, but is not migrated; the next node that starts tries again: %s"
LATER_RELEASE = "%r has %d migrations, of a later release of zmqcluster. This one knows %d, and ignores the others"


class StoreUpgrade:
    """Migrates the store when a node starts. ``begin`` runs in the process of the node's state writer."""

    def __init__(self, writer: Committer) -> None:
        self._store = writer.store
        self._stages = writer.stages
        self._requests = writer.requests
        self._writer = writer
        self._refusal = ""
        self._schema: Schema | None = None

    def check(self) -> None:
        """Raise ConfigError if a node of an older release was found."""
        if self._refusal:
            raise ConfigError(self._refusal)

    async def read_schema(self) -> None:
        """Read how many migrations a SQL store has. It is part of the request that opens the store."""
        if isinstance(self._store, SqlStore) and not _changes_nothing():
            with suppress(ConfigError):  # ``_migrate`` meets it again, and logs it
                self._schema = await self._store.schema()

    async def begin(self, compare_stores: Callable[[], Awaitable[None]]) -> None:
        """Migrate the store, compare it with those of the peers, and begin the repair.

        Call it once, when the stage and the schema have been read.
        """
        schema = self._schema
        is_current = schema is not None and schema.applied_count == schema.known_count
        if not is_current and not _changes_nothing():
            await self._upgrade()
        await compare_stores()
        if is_current:
            spawn(self._repair)  # only now, so that its query shares the round trip of the first load

    async def _upgrade(self) -> None:
        store = self._store
        if getattr(store, "is_in_cluster", False):
            spawn(self._refuse_old_nodes)  # there is nothing to migrate, so no load waits for it
            return
        if isinstance(store, SqlStore):
            migrated = asyncio.get_running_loop().create_future()
            spawn(self._migrate, store, migrated)
            await asyncio.wait([migrated], timeout=START_S)
            if self._stages.present is Stage.NO_ROWS:  # the migration may have granted this role the tables
                await self._requests.ask(self._stages.update, [None])
        else:
            if isinstance(store, RowStore) and self._stages.present in (Stage.NEW, Stage.SHARED):
                await self._requests.ask(change_to_upgraded, [store])
            spawn(self._repair)

    async def _refuse_old_nodes(self) -> None:
        """Fail the program if the node finds one that is too old to join it."""
        old = await find_old_nodes(node())
        if old:
            self._refusal = BESIDE_OLD_NODES.format(store=self._store, old=", ".join(old), too_old=TOO_OLD)
            log.error("%s", self._refusal)
            fail_program(ConfigError(self._refusal))

    async def _migrate(self, store: SqlStore, migrated: asyncio.Future[None]) -> None:
        """Apply the missing migrations, set ``migrated``, and repair the alarms."""
        try:
            schema = await store.migrate()
            if schema.applied_count > schema.known_count:
                log.warning(LATER_RELEASE, store, *schema)
        except ConfigError as problem:
            log.warning(NOT_MIGRATED, store, problem)
        migrated.set_result(None)
        if self._stages.present is Stage.NO_ROWS:
            await asyncio.wait([self._stages.refresh()])
        await self._repair()

    async def _repair(self) -> None:
        """Repair the stalled alarms. An outage of the store only delays that."""
        while True:
            try:
                return await repair_stalled_alarms(self._writer)
            except OSError:  # the state writer reports an outage
                await asyncio.sleep(RETRY_S)
            except Exception as problem:
                log.warning("%r: the search for alarms that release 0.1.0 has stalled fails: %r", self._store, problem)
                return None


def _changes_nothing() -> bool:
    """Whether this node is a client, or the hidden node of a command."""
    return bool({CLIENT, HIDDEN} & set(node().capabilities))


async def change_to_upgraded(stores: list[RowStore]) -> list[Stage]:
    """Change the stage of a store to UPGRADED. The lists make this a request to the store."""
    (store,) = stores
    stage = await store.change_stage(Stage.NEW, Stage.UPGRADED)
    if stage is Stage.SHARED:
        stage = await store.change_stage(Stage.SHARED, Stage.UPGRADED)
    return [stage]


async def repair_stalled_alarms(writer: Committer) -> None:
    """Make the workers with a stalled alarm due at once."""
    store = writer.store
    me = f"repair {current_pid()!r} {current_pid().incarnation}"
    for kind, marker in [each async for each in store.states(MARKER) if each[1].state != SEARCHED]:
        async for name, saved in store.states(kind):
            if _is_stalled(saved.state):  # the change is refused if the worker has started meanwhile
                await edit_stored(writer, Key(kind, name), saved, _make_due, editor=me)
        await writer.submit(Change(Key(MARKER, kind), me, marker.revision, marker.version, SEARCHED))


def _make_due(state: StoredState) -> None:
    state.wake_at(AT_ONCE_MS)


def _is_stalled(state: bytes | None) -> bool:
    try:
        return bool(stalled_repeats({table: entry_of(state, table) or {} for table in (REPEATS, ALARMS)}))
    except DecodeError:
        return False  # its worker cannot start either
