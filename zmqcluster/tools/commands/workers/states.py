"""``states``: list, export and import the saved states of durable servers.

    $ python -m zmqcluster states donors --store donors.db
    {"kind": "donors", "name": "aisha", "version": 1, "state": {"total": 80}}

Each line is JSON, in the format of export_file.py. Lines that were exported can be imported into another store, also of
another kind. With ``--node`` the states are those in the memory of the cluster of that node.
"""

import argparse
import hashlib
import itertools
import marshal
import secrets
import sys
import tempfile
from base64 import b64encode
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

from zmqcluster.core import decode, encode
from zmqcluster.durable.cleanup.row_sweep import IMPORT_MS_MAX, names_a_life, remove_ended_lives
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.indexes.catalog import Catalog, change_catalog
from zmqcluster.durable.jobs.record import COUNT as JOBS_COUNT
from zmqcluster.durable.once.replies import GENERATIONS, REPLIES_MAX, Generations
from zmqcluster.durable.rows.stored_format import ROWS
from zmqcluster.durable.state.state_format import (
    FORMER_LIVES,
    IMPORTING,
    JOBS,
    REPLIES,
    entry_of,
    is_placeholder,
    next_wake_ms,
    with_entries,
)
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import Letter, RowChange, RowStore, RowWrites, row_store_of
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Change, Key, Saved, Store
from zmqcluster.tools.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.tools.commands.command import DONE, FAILED, Command, Options, print_remark, to_json, utf_8_text
from zmqcluster.tools.commands.selection import check_selection
from zmqcluster.tools.commands.workers.export_file import ExportedLetter, ExportedState, Row, read_export
from zmqcluster.tools.commands.workers.readable import ReadableRows, jobs_with_steps, readable_jobs, readable_letter
from zmqcluster.tools.monitoring.readable_state import is_internal, may_have_secret, readable_state, shown

ATTEMPTS_MAX = 5  # to read a server between two of its commits
HELD_BYTES_MAX = 1024 * 1024  # lines of a server are held back up to this size; a larger one has one attempt
LINE_ROWS_MAX, LINE_BYTES_MAX = 500, 64 * 1024  # of a line with internal rows
USE_BACKUP = "Run backup and export from its file, or export while the workers are idle"

Line = dict[str, Any]

IMPORTS_NOTE = "zc.imports"
STATES_MAX, ROWS_MAX, BYTES_MAX = 500, 5_000, 4 * 1024 * 1024  # of one transaction
FORMER_LIVES_MAX = 16  # an Undelivered that is in transit through more imports is parked
REPEAT = "The import is incomplete: repeat it"

REASON = "states were imported, and a running host rebuilds it after the import"
NOTICE = "zmqcluster: the nodes will rebuild the indexes of {!r}, and find raises until then: see indexes --wait"


# --- the command


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("kind", nargs="?", type=utf_8_text, help='durable="KIND" of the class')
    options.add_argument("name", nargs="?", type=utf_8_text, help="name of one server")
    options.add_argument("--all", action="store_true", help="export everything: rows, stored messages and secrets")
    options.add_argument("--import", dest="file", type=Path, help="import the states in this file; - is standard input")
    add_store(options)


def _perform(options: Options) -> int:
    if options.file is not None:
        return run_with_store(_import, options, may_create=True)
    if options.kind is None:
        raise ConfigError('which states? write durable="..." of their class, such as: states donors')
    check_kind(options.kind)
    return run_with_store(_export, options, only_reads=True)


async def _import(store: Store, options: Options) -> int:
    return await import_states(store, options.file, options.kind, options.name)


async def _export(store: Store, options: Options) -> int:
    await check_selection(store, options, options.name)
    return await export_states(store, options.kind, options.name, options.all)


STATES = Command("list, export and import the saved states of durable servers", _configure, _perform)


# --- export: a line for each server, or all its rows and mail too
#
# A store has no snapshots. Each commit of a server raises its revision, so its rows and its inbox belong to its state
# if the revision is the same after they were read. Different servers are read at different times: a letter may be
# missing that its sender's state counts as sent. The whole export of a kind therefore compares all revisions and
# letters before and after. If they differ, its last line makes an import refuse the file.


async def export_states(store: Store, kind: str, name: str | None, is_whole: bool) -> int:
    """Print the servers of a kind, or the one with ``name``; return the exit code."""
    export = StateExport(store, await row_store_of(store), kind, name)
    if is_whole and name is None:
        before = await export.fingerprint()
        count = await export.print_whole()
        if await export.fingerprint() != before:
            print(to_json({"kind": kind, "inconsistent": True}))
            _tell(f"{kind} changed during the export, which is inconsistent and cannot be imported. {USE_BACKUP}")
            return FAILED
    elif is_whole:
        count = await export.print_whole()
    else:
        count = await export.print_overview()
    if export.omitted_count:
        _tell(f"{export.omitted_count} line(s) are an overview, which cannot be imported: add --all for an export")
    if export.changed_count:
        _tell(f"{export.changed_count} server(s) changed while they were read, and cannot be imported. {USE_BACKUP}")
        return FAILED
    if count == 0 and name is not None:
        _tell(f"{kind} {name!r} has no saved state")
        return FAILED
    if count == 0:
        _tell(f'no state of a class with durable="{kind}" is saved')
    return DONE


class StateExport:
    """One export of the servers of ``kind``, or of the one with ``name``. ``rows`` is the store, if it has rows."""

    def __init__(self, store: Store, rows: RowStore | None, kind: str, name: str | None) -> None:
        self._store, self._rows, self._kind, self._name = store, rows, kind, name
        self.omitted_count = self.changed_count = 0

    async def fingerprint(self) -> int:
        """Return a number that changes with each commit of these servers, and with their mail."""
        total = 0
        async for name, saved in self._states():
            total += hash((name, saved.revision))
        async for letter in self._letters(self._name):
            total += hash(letter)
        return total

    async def print_overview(self) -> int:
        """Print a line for each server; return their number."""
        count = 0
        async for name, saved, letters_count in self._servers():
            line = await self._overview(name, saved, letters_count)
            self.omitted_count += "omitted" in line
            print(to_json(line))
            count += 1
        return count

    async def print_whole(self) -> int:
        """Print all lines of each server; return the number of servers."""
        count = 0
        async for name, saved, letters_count in self._servers():
            if letters_count or ReadableRows(saved.state or b"").attributes or _life_with_rows(_entries(saved)):
                await self._print_server(name)
            else:
                print(to_json(state_line(self._kind, name, saved)))
            count += 1
        return count

    # --- the store

    async def _servers(self) -> AsyncIterator[tuple[str, Saved, int]]:
        """Iterate over names, states and counts of letters. Servers that have only mail come last."""
        counts = Counter[str]()
        async for letter in self._letters(self._name):
            counts[letter.to.name] += 1
        async for name, saved in self._states():
            yield name, saved, counts.pop(name, 0)
        for name, count in counts.items():
            yield name, Saved(0, 0, None), count

    async def _states(self) -> AsyncIterator[tuple[str, Saved]]:
        if self._name is None:
            async for name, saved in self._store.states(self._kind):
                if not is_placeholder(saved.state):
                    yield name, saved
        elif (saved := await self._load(self._name)).state is not None:
            yield self._name, saved

    async def _load(self, name: str) -> Saved:
        (saved,) = await self._store.load([Key(self._kind, name)])
        return saved._replace(state=None) if is_placeholder(saved.state) else saved

    async def _letters(self, name: str | None) -> AsyncIterator[Letter]:
        if self._rows is not None:
            async for letter in self._rows.letters(self._kind, name):
                yield letter

    # --- one line for a server

    async def _overview(self, name: str, saved: Saved, letters_count: int) -> Line:
        if saved.state is None:
            return {"kind": self._kind, "name": name, "state": None, "messages": letters_count, "omitted": "mail"}
        line, entries = state_line(self._kind, name, saved), _entries(saved)
        readable, life = ReadableRows(saved.state), _life_with_rows(entries)
        omitted = ["rows"] * bool(readable.attributes) + ["mail"] * bool(letters_count)
        if readable.attributes and self._rows is not None and "state" in line:
            line["state"] |= await readable.overviews(self._rows, Key(self._kind, name), life)
        elif life and not omitted:
            omitted.append("rows of jobs" if JOBS_COUNT in entries else "replies of once")
        if may_have_secret(saved.state) and "encoded" in line:
            omitted.append("secrets")
        if omitted:
            line.pop("encoded", None)
            line |= {"messages": letters_count} if letters_count else {}
            line["omitted"] = " and ".join(omitted)
        if JOBS_COUNT in entries and self._rows is not None:
            line |= readable_jobs(await jobs_with_steps(self._rows, Key(self._kind, name), saved.state))
        return line

    # --- all lines of a server

    async def _print_server(self, name: str) -> None:
        for attempt in range(1, ATTEMPTS_MAX + 1):
            saved, counts = await self._load(name), {"rows": 0, "messages": 0}
            held, size_bytes = [], 0
            async for line in self._lines(name, saved, counts):
                held.append(to_json({"kind": self._kind, "name": name, **line}))
                size_bytes += len(held[-1])
                if size_bytes > HELD_BYTES_MAX:
                    print(*held, sep="\n")
                    held.clear()
            has_changed = (await self._load(name)).revision != saved.revision
            if not has_changed or size_bytes > HELD_BYTES_MAX or attempt == ATTEMPTS_MAX:
                self.changed_count += has_changed
                if saved.state is not None or has_changed:
                    end = {**counts, "changed": True} if has_changed else counts
                    held.append(to_json({"kind": self._kind, "name": name, "end": end}))
                sys.stdout.writelines(f"{text}\n" for text in held)
                return

    async def _lines(self, name: str, saved: Saved, counts: dict[str, int]) -> AsyncIterator[Line]:
        if saved.state is not None:
            yield state_line(self._kind, name, saved) | {"continued": True}
            async for line in self._row_lines(name, saved, counts):
                yield line
        async for letter in self._letters(name):
            counts["messages"] += 1
            encoded = _encoded([letter.id, *letter.sender, letter.due_ms, letter.body])
            yield {"message": readable_letter(letter, now_ms()), "encoded_message": encoded}

    async def _row_lines(self, name: str, saved: Saved, counts: dict[str, int]) -> AsyncIterator[Line]:
        life = _entries(saved).get(LIFE)
        if self._rows is None or saved.state is None or not life:
            return
        readable, size_bytes = ReadableRows(saved.state), 0
        internal: list[list[str | bytes]] = []
        async for row in self._rows.rows_of(Key(self._kind, name), life):
            counts["rows"] += 1
            fields = readable.fields_of(*row)
            if internal and (fields or len(internal) == LINE_ROWS_MAX or size_bytes > LINE_BYTES_MAX):
                yield {"encoded_rows": _encoded(internal)}
                internal, size_bytes = [], 0
            if fields:
                yield fields | {"encoded_rows": _encoded([[*row]])}
            else:
                internal.append([*row])
                size_bytes += len(row.value)
        if internal:
            yield {"encoded_rows": _encoded(internal)}


def state_line(kind: str, name: str, saved: Saved) -> Line:
    """Return the line of a state, with its exact form in "encoded" unless the JSON has all of it."""
    line: Line = {"kind": kind, "name": name, "version": saved.version}
    assert saved.state is not None
    with suppress(DecodeError, TypeError, ValueError):  # the state is damaged
        fields = {field: value for field, value in readable_state(saved.state).items() if not is_internal(field)}
        line["state"] = shown(fields | ReadableRows(saved.state).summaries())
        if encode(line["state"]) == saved.state:
            return line
    return line | {"encoded": b64encode(saved.state).decode()}


def _entries(saved: Saved) -> dict[str, Any]:
    """Return the entries of a state that may have rows; none if it is damaged."""
    with suppress(DecodeError, TypeError, ValueError):
        if saved.state is not None and LIFE.encode() in saved.state:
            return readable_state(saved.state)
    return {}


def _life_with_rows(entries: dict[str, Any]) -> int:
    """Return the life of a state, or 0 if it has no rows but copies of replies that the state has too."""
    replies_count = len(entries.get(REPLIES, ()))
    has_replies = GENERATIONS in entries and not REPLIES_MAX > replies_count >= Generations.of(entries).kept_count
    return int(entries.get(LIFE, 0)) if has_replies or entries.get(ROWS) or JOBS_COUNT in entries else 0


def _encoded(value: object) -> str:
    return b64encode(encode(value)).decode()


def _tell(text: str) -> None:
    print_remark(f"zmqcluster: {text}")


# --- import, in bounded memory; it may be interrupted and repeated
#
# 1. The whole file is checked, and copied to temporary files. If a line is invalid, nothing is saved.
# 2. Each server is replaced as a whole. Its rows get a new life. If they need several transactions, all but the last
#    keep the old state, so nobody sees them before that one. The sweep removes those that an interrupted import has
#    left.
# 3. The letters are inserted, each batch in one change with a note that counts them. The note is named after the
#    contents of the file. If it exists, step 2 was completed, and is not repeated: that would take back what letters
#    have done.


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
        self._numbers = itertools.count(1)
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
        while part := list(dict.fromkeys(itertools.islice(keys, STATES_MAX))):
            for key, saved in zip(part, await self._store.load(part), strict=True):
                if saved.state is not None:
                    raise ConfigError(
                        f"the file has mail for {key.kind} {key.name!r} without its state. It has a state in this "
                        "store, so it may have handled that mail. Nothing was saved: remove those lines, or forget it"
                    )

    async def _save_letters(self, letters: Spool, note: Key, loaded: int, done_count: int) -> None:
        unsaved = itertools.islice(letters, done_count, None)
        for batch in _batches(ExportedLetter._make(each).letter() for each in unsaved):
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
