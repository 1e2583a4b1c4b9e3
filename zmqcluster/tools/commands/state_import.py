"""Import of exported states, in bounded memory. It may be interrupted and repeated.

1. The whole file is checked, and copied to temporary files. If a line is invalid, nothing is saved.
2. Each server is replaced as a whole. Its rows get a new life. If they need several transactions, all but the last keep
   the old state, so nobody sees them before that one. The sweep removes those that an interrupted import has left.
3. The letters are inserted, each batch in one change with a note that counts them. The note is named after the contents
   of the file. If it exists, step 2 was completed, and is not repeated: that would take back what letters have done.
"""

import hashlib
import marshal
import secrets
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

from zmqcluster.core import decode, encode
from zmqcluster.durable.cleanup.row_sweep import IMPORT_MS_MAX, names_a_life, remove_ended_lives
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.indexes.catalog import Catalog, change_catalog
from zmqcluster.durable.state.state_format import FORMER_LIVES, IMPORTING, JOBS, entry_of, next_wake_ms, with_entries
from zmqcluster.errors import ConfigError
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import Letter, RowChange, RowStore, RowWrites, row_store_of
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Change, Key, Saved, Store
from zmqcluster.tools.commands.command import DONE, FAILED, print_remark
from zmqcluster.tools.commands.export_file import ExportedLetter, ExportedState, Row, read_export
from zmqcluster.tools.monitoring.readable_state import readable_state

IMPORTS_NOTE = "zc.imports"
STATES_MAX, ROWS_MAX, BYTES_MAX = 500, 5_000, 4 * 1024 * 1024  # of one transaction
FORMER_LIVES_MAX = 16  # an Undelivered that is in transit through more imports is parked
REPEAT = "The import is incomplete: repeat it"

REASON = "states were imported, and a running host rebuilds it after the import"
NOTICE = "zmqcluster: the nodes will rebuild the indexes of {!r}, and find raises until then: see indexes --wait"


class ImportWithdrawal:
    """An import has no classes, so it writes states without entries, and withdraws their indexes, if there are any.

    It does so before each batch, so that no ``find`` misses a state; and after it, because a backfill may have begun in
    between. ``has_outside_writer`` makes a backfill wait as long as for a host that is cut off, which covers the batch
    of an import that is killed.
    """

    def __init__(self, store: RowStore | None) -> None:
        self._store = store if isinstance(store, IndexStore) else None
        self._announced: set[str] = set()
        self._marked: set[str] = set()  # kinds whose ``has_outside_writer`` this import has set; a host may set it too

    async def withdraw(self, kinds: Iterable[str]) -> None:
        if self._store is None:
            return
        for kind in sorted(kinds):
            catalog = await change_catalog(self._store, kind, partial(self._withdrawn, kind))
            if catalog.indexes.keys() - {JOBS} and kind not in self._announced:
                self._announced.add(kind)
                print_remark(NOTICE.format(kind))

    async def finish(self) -> None:
        """Call it only if the store has answered each batch: one without an answer may still be committed."""
        for kind in sorted(self._marked):
            assert self._store is not None
            await change_catalog(self._store, kind, lambda catalog: replace(catalog, has_outside_writer=False))

    def _withdrawn(self, kind: str, catalog: Catalog) -> Catalog:
        if catalog.indexes and not catalog.has_outside_writer:
            self._marked.add(kind)
        return replace(catalog.for_writer({}, REASON), has_outside_writer=True)


class ImportRefused(Exception):
    """The store has refused a change of the import."""


class Spool:
    """A sequence of plain values in a temporary file."""

    def __init__(self) -> None:
        self._file = tempfile.TemporaryFile()  # noqa: SIM115
        self._digest = hashlib.sha256()
        self.count = 0

    def append(self, value: Any) -> None:
        content = marshal.dumps(value, 2)  # later versions depend on reference counts
        self._file.write(len(content).to_bytes(8) + content)
        self._digest.update(content)
        self.count += 1

    def __iter__(self) -> Iterator[Any]:
        self._file.seek(0)
        while size := self._file.read(8):
            yield marshal.loads(self._file.read(int.from_bytes(size)))

    def digest(self) -> str:
        return self._digest.hexdigest()[:32]

    def close(self) -> None:
        self._file.close()


class ImportedServer(NamedTuple):
    """A server to save, with the last of its rows. ``loaded`` is set if the others have been written."""

    exported: ExportedState
    life: int
    rows: list[Row]
    loaded: Saved | None


async def import_states(store: Store, file: Path, kind: str | None = None, name: str | None = None) -> int:
    """Save all states of the file, with their rows and mail; return the exit code.

    Raises:
        ConfigError: the file is invalid, or has something of another ``kind`` or ``name``. Nothing was saved.
        OSError: the file or the store has failed.
    """
    with closing(Spool()) as servers, closing(Spool()) as letters:
        states_count, needs_rows = 0, False
        for part in read_export(file):
            if isinstance(part, ExportedLetter):
                _check_selected(part.letter().to, kind, name)
                letters.append(tuple(part))
            else:
                servers.append(tuple(part) if isinstance(part, ExportedState) else part)
            if isinstance(part, ExportedState):
                _check_selected(part.key, kind, name)
                states_count += 1
            else:
                needs_rows = True
        rows = await row_store_of(store)
        if needs_rows and rows is None:
            raise ConfigError(
                f"{file} has rows (of a Log, a Table or once) or mail, which {store!r} cannot keep. Nothing was saved: "
                "import it into SQLite or PostgreSQL"
            )
        try:
            await StateImport(store, rows).run(servers, letters, states_count)
        except ImportRefused as refused:
            print_remark(f"zmqcluster: {refused}")
            return FAILED
    return DONE


def _check_selected(key: Key, kind: str | None, name: str | None) -> None:
    if kind not in (None, key.kind) or name not in (None, key.name):
        raise ConfigError(
            f"--import saves the whole file, which also has {key.kind} {key.name!r}. Nothing was saved: "
            "leave out the kind and the name, or remove the other lines"
        )


class StateImport:
    """Steps 2 and 3 of one import. ``rows`` is the store, if it has rows."""

    def __init__(self, store: Store, rows: RowStore | None) -> None:
        self._store = store
        self._rows = rows
        self._writer = f"import {uuid4()}"
        self._indexes = ImportWithdrawal(rows)
        self._numbers = count(1)
        self._batch: dict[Key, ImportedServer] = {}
        self._rows_count = self._size_bytes = 0  # of the next transaction

    async def run(self, servers: Spool, letters: Spool, states_count: int) -> None:
        note = Key(IMPORTS_NOTE, servers.digest() + letters.digest())
        (progress,) = await self._store.load([note]) if letters.count else [Saved(0, 0, None)]
        done_count = 0
        if progress.state is None:
            await self._check_receivers(letters)
            await self._save_servers(servers)
            await self._indexes.finish()
            print_remark("1 state saved" if states_count == 1 else f"{states_count} states saved")
        else:
            noted: Any = decode(progress.state)
            done_count = noted["letters"]
            print_remark(f"its states and {done_count} message(s) were imported before, and are skipped")
        if letters.count > done_count:
            await self._save_letters(letters, note, progress.revision, done_count)
            print_remark(f"{letters.count - done_count} message(s) saved")

    # --- states and rows

    async def _save_servers(self, parts: Spool) -> None:
        server, began_ms = None, 0
        for part in parts:
            if isinstance(part, tuple):
                exported = ExportedState._make(part)
                await self._add(server)
                server, began_ms = ImportedServer(exported, secrets.randbits(63) or 1, [], None), now_ms()
                self._size_bytes += len(exported.state)
                continue
            assert server is not None
            if self._is_full():
                await self._flush()
                server = await self._stage(server, began_ms)
            server.rows.extend(part)
            self._rows_count += len(part)
            self._size_bytes += sum(len(key) + len(value) for _, key, value in part)
        await self._add(server)
        await self._flush()

    def _is_full(self) -> bool:
        return len(self._batch) >= STATES_MAX or self._rows_count >= ROWS_MAX or self._size_bytes >= BYTES_MAX

    async def _add(self, server: ImportedServer | None) -> None:
        if server is not None:
            self._batch[server.exported.key] = server  # a file may repeat a server
            if self._is_full() or server.loaded is not None:
                await self._flush()

    async def _stage(self, server: ImportedServer, began_ms: int) -> ImportedServer:
        """Write the rows that ``server`` has so far, and keep the state that it has in the store."""
        key, life = server.exported.key, server.life
        if not server.rows:
            return server
        if now_ms() - began_ms > IMPORT_MS_MAX // 2:
            raise ImportRefused(f"{key.kind} {key.name!r} has taken so long that its rows may be removed. {REPEAT}")
        loaded = server.loaded or (await self._store.load([key]))[0]
        state = with_entries(loaded.state or encode({}), {IMPORTING: [life, began_ms]})
        version = server.exported.version if loaded.state is None else loaded.version
        change = Change(key, self._writer, loaded.revision, version, state, next_wake_ms(readable_state(state)))
        await self._save([RowChange.of(change, RowWrites(next(self._numbers), life, written=server.rows))])
        return server._replace(rows=[], loaded=loaded)

    async def _flush(self) -> None:
        batch, self._batch = self._batch, {}
        self._rows_count = self._size_bytes = 0
        if not batch:
            return
        before = await self._store.load(list(batch))
        pairs = zip(batch.values(), before, strict=True)
        await self._save([self._change_of(server, (server.loaded or saved).revision) for server, saved in pairs])
        for key, saved in zip(batch, before, strict=True):
            if self._rows is not None and names_a_life(saved.state or b""):
                await remove_ended_lives(self._rows, key, now_ms())

    def _change_of(self, server: ImportedServer, loaded: int) -> Change:
        exported, has_rows = server.exported, bool(server.rows or server.loaded)
        entries: dict[str, object] = {LIFE: server.life} if has_rows else {}
        if (life := entry_of(exported.state, LIFE)) is not None:
            former = [*(entry_of(exported.state, FORMER_LIVES) or ()), life]
            entries = {LIFE: server.life, FORMER_LIVES: former[-FORMER_LIVES_MAX:]}
        state = with_entries(exported.state, entries, (IMPORTING,))
        change = Change(exported.key, self._writer, loaded, exported.version, state, exported.wake_ms)
        if not has_rows:
            return change
        return RowChange.of(change, RowWrites(next(self._numbers), server.life, written=server.rows))

    async def _save(self, changes: list[Change]) -> None:
        kinds = {change.key.kind for change in changes}
        await self._indexes.withdraw(kinds)
        try:
            answers = await self._store.save(changes)
        finally:
            await self._indexes.withdraw(kinds)
        if refused := [change for change, is_saved in zip(changes, answers, strict=True) if not is_saved]:
            await self._indexes.finish()
            raise ImportRefused(f"{len(refused)} states are in use, such as {refused[0].key.name!r}. {REPEAT}")

    # --- mail

    async def _check_receivers(self, letters: Spool) -> None:
        """Refuse a letter whose receiver is not replaced by the import, if it may have handled the letter."""
        keys = (each.letter().to for each in map(ExportedLetter._make, letters) if not each.has_receiver)
        while part := list(dict.fromkeys(islice(keys, STATES_MAX))):
            for key, saved in zip(part, await self._store.load(part), strict=True):
                if saved.state is not None:
                    raise ConfigError(
                        f"the file has mail for {key.kind} {key.name!r} without its state. It has a state in this "
                        "store, so it may have handled that mail. Nothing was saved: remove those lines, or forget it"
                    )

    async def _save_letters(self, letters: Spool, note: Key, loaded: int, done_count: int) -> None:
        for batch in _batches(ExportedLetter._make(each).letter() for each in islice(letters, done_count, None)):
            done_count += len(batch)
            change = Change(note, self._writer, loaded, 1, encode({"letters": done_count}))
            sent = list({(letter.to, letter.id): letter for letter in batch}.values())
            if not (await self._store.save([RowChange.of(change, RowWrites(next(self._numbers), 1, sent=sent))]))[0]:
                raise ImportRefused(f"another process imports the same file. {REPEAT}")


def _batches(letters: Iterable[Letter]) -> Iterator[list[Letter]]:
    batch: list[Letter] = []
    size_bytes = 0
    for letter in letters:
        batch.append(letter)
        size_bytes += len(letter.body)
        if len(batch) >= ROWS_MAX or size_bytes >= BYTES_MAX:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch
