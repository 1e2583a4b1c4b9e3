"""Export of saved states, in the format of export_file.py: a line for each server, or all its rows and mail too.

A store has no snapshots. Each commit of a server raises its revision, so its rows and its inbox belong to its state if
the revision is the same after they were read. Different servers are read at different times: a letter may be missing
that its sender's state counts as sent. The whole export of a kind therefore compares all revisions and letters before
and after. If they differ, its last line makes an import refuse the file.
"""

import sys
from base64 import b64encode
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

from zmqcluster.core import encode
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.jobs.record import COUNT as JOBS_COUNT
from zmqcluster.durable.once.kept_replies import REPLIES_MAX
from zmqcluster.durable.once.reply_rows import GENERATIONS, Generations
from zmqcluster.durable.rows.stored_format import ROWS
from zmqcluster.durable.state.state_format import REPLIES, is_placeholder
from zmqcluster.errors import DecodeError
from zmqcluster.stores.row_store import Letter, RowStore, row_store_of
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Key, Saved, Store
from zmqcluster.tools.commands.command import DONE, FAILED, print_remark, to_json
from zmqcluster.tools.commands.readable_jobs import jobs_with_steps, readable_jobs
from zmqcluster.tools.commands.readable_letter import readable_letter
from zmqcluster.tools.commands.readable_rows import ReadableRows
from zmqcluster.tools.monitoring.readable_state import is_internal, may_have_secret, readable_state, shown

ATTEMPTS_MAX = 5  # to read a server between two of its commits
HELD_BYTES_MAX = 1024 * 1024  # lines of a server are held back up to this size; a larger one has one attempt
LINE_ROWS_MAX, LINE_BYTES_MAX = 500, 64 * 1024  # of a line with internal rows
USE_BACKUP = "Run backup and export from its file, or export while the workers are idle"

Line = dict[str, Any]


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
    with suppress(DecodeError, TypeError, ValueError):  # it is damaged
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
