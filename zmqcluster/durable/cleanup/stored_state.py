"""Edits the stored state of a sleeping server, without starting the server and without its class.

An edit changes only *internal entries*, which are those whose names begin with "zc.". The attributes keep their bytes,
and the state keeps its version. This module maintains what a running server would maintain with its own commit:

    the order of entries   as a server encodes them, so that its next start finds no change to commit
    the wake time          computed from the alarms, timeouts, jobs and deadline
    the index of jobs      written in the same commit, if jobs have changed
    fencing                the commit is a compare-and-swap of the revision that was read

If the server has committed since that read, the store refuses the edit. If the server has only loaded the state, the
edit succeeds and the server becomes stale: the store refuses its next change, and it restarts from the edited state.
"""

from collections.abc import Callable
from functools import cached_property
from typing import Any

from zmqcluster.core import encode
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.commit.pending_rows import LIFE, WriteSet
from zmqcluster.durable.indexes.maintenance import job_entries
from zmqcluster.durable.jobs.record import FAILED
from zmqcluster.durable.state.state_format import (
    ALARMS,
    DEADLINE,
    JOBS,
    NOTES,
    REPLIES,
    TIMEOUTS,
    next_wake_ms,
    noted_entries,
    split_entries,
)
from zmqcluster.native.codec import decode_stored, encode_noted
from zmqcluster.native.notes import Undecoded
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import RowChange, with_entries
from zmqcluster.stores.store import Change, Key, Saved


async def edit_stored(
    writer: Committer, key: Key, saved: Saved, edit: Callable[[StoredState], None], *, editor: str, reread: bool = False
) -> bool:
    """Apply ``edit`` to a state that was read as ``saved``, and commit it. Return False if it has changed since.

    Args:
        editor: the writer's name in the store. A store accepts any change from the last writer of a state, so the
            edit is fenced only if no earlier commit of this key has used the name.
        reread: read the revision again first, because ``saved`` may be old. The compare-and-swap alone does not
            notice that the row was removed meanwhile: a store accepts any change of a row that it lacks.
    Raises:
        DecodeError: an entry that the edit needs cannot be read. Nothing was committed.
    """
    if reread and (await writer.read(key)).revision != saved.revision:
        return False
    state = StoredState(key, saved)
    edit(state)
    return await writer.submit(state.change(writer, editor))


class StoredState:
    """A stored state during an edit. A caller that must wait between an edit and its commit uses it directly.

    Entries are decoded only on demand, because some hold values of the program, whose classes this node may lack.

    Attributes:
        entries: the internal entries that have been decoded. An edit changes, adds and removes them in place.
    """

    def __init__(self, key: Key, saved: Saved) -> None:
        self.entries: dict[str, Any] = {}
        self._wake_ms: int | None = None
        self._writes: WriteSet | None = None
        self._key = key
        self._saved = saved
        self._encoded = saved.state or encode({})
        self._unedited: dict[str, bytes] = {}  # the encoding of each decoded entry, to find out whether it has changed

    @cached_property
    def _contents(self) -> dict[str, bytes]:
        """The bytes of each entry, as they are stored."""
        return split_entries(self._encoded)

    @cached_property
    def _noted_contents(self) -> dict[str, bytes]:
        """The bytes of each entry, with the notes that are needed to decode it."""
        return noted_entries(self._encoded)

    def decode(self, *names: str) -> dict[str, Any]:
        """Add those of these entries that the state has to ``entries``, and return that dict. Raises DecodeError."""
        for name in names:
            if name in self._contents and name not in self._unedited:
                stored = decode_stored(self._noted_contents[name])
                self._unedited[name] = encode(stored)
                self.entries.setdefault(name, stored)
        return self.entries

    def decode_all(self) -> dict[str, Any]:
        """As ``decode``, for all internal entries but the replies of ``once``, which are values of the program."""
        return self.decode(*(name for name in self._noted_contents if name.startswith("zc.") and name != REPLIES))

    def wake_at(self, wake_ms: int) -> None:
        """Replace the wake time that follows from the entries."""
        self._wake_ms = wake_ms

    def write_rows(self) -> WriteSet:
        """Return the writes to rows that are committed with the state. The state must have rows already."""
        if self._writes is None:
            self._writes = WriteSet()
        return self._writes

    def change(self, writer: Committer, editor: str) -> Change:
        """Return the change that commits the edit. ``editor`` is as in ``edit_stored``."""
        changed = {name: value for name, value in self.entries.items() if encode(value) != self._unedited.get(name)}
        removed = self._unedited.keys() - self.entries.keys()
        encoded = self._encode(changed, removed) if changed or removed else self._encoded

        wake_ms = self._wake_ms
        if wake_ms is None:
            wake_ms = next_wake_ms(self.decode(ALARMS, TIMEOUTS, JOBS, DEADLINE))
        change = Change(self._key, editor, self._saved.revision, self._saved.version, encoded, wake_ms)

        have_jobs_changed = not {JOBS, FAILED}.isdisjoint([*changed, *removed])
        if have_jobs_changed and isinstance(writer.store, IndexStore):
            change = with_entries(change, {JOBS: job_entries(self.decode(JOBS, FAILED))})
        if self._writes is not None:
            change = RowChange.of(change, self._writes.for_store(1, self.decode(LIFE)[LIFE]))
        return change

    def _encode(self, changed: dict[str, Any], removed: set[str]) -> bytes:
        """A server encodes the notes, then its internal entries, then its attributes. New entries follow the notes."""
        kept = {name: Undecoded(content) for name, content in self._contents.items() if name not in removed}
        first_names = [NOTES] if NOTES in kept else []
        first_names += [name for name in changed if name not in kept]
        encoded, _ = encode_noted({**dict.fromkeys(first_names), **kept, **changed})
        return encoded
