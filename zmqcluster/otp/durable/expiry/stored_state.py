"""StoredState: the state of a sleeping server, edited without its class.

Its attributes keep their bytes, and the state its version and its ``wake_ms``. Only the index of jobs can change.
"""

from __future__ import annotations

from zmqcluster.core import decode, encode
from zmqcluster.native.codec import encode_noted
from zmqcluster.native.notes import Undecoded
from zmqcluster.otp.durable.due_times import next_wake_ms
from zmqcluster.otp.durable.expiry.subject import Edit
from zmqcluster.otp.durable.indexes.job_entries import job_entries
from zmqcluster.otp.durable.jobs.record import FAILED, JOBS
from zmqcluster.otp.durable.state_format import NOTES, REPLIES, noted_entries, split_entries
from zmqcluster.otp.durable.write_set import WriteSet
from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.store import Change, Key, Saved

__all__ = ["StoredState"]


class StoredState:
    """``entries`` are its internal entries. Raises DecodeError."""

    def __init__(self, key: Key, saved: Saved) -> None:
        self._key, self._saved, self._state = key, saved, saved.state or encode({})
        self.writes = WriteSet()
        noted = noted_entries(self._state)
        self.entries = {name: decode(noted[name]) for name in noted if name.startswith("zc.") and name != REPLIES}

    def change(self, edit: Edit, writer: str, life: int, has_indexes: bool) -> RowChange:
        """Return the change that makes this edit. With a new ``writer``, it is a compare-and-swap of the revision."""
        before, writes = {name: encode(value) for name, value in self.entries.items()}, self.writes
        edit(writes)
        removed = before.keys() - self.entries.keys()
        kept = {name: Undecoded(each) for name, each in split_entries(self._state).items() if name not in removed}
        changed = {name: value for name, value in self.entries.items() if encode(value) != before.get(name)}
        # In the order in which a server encodes them, or its next start would commit the state again.
        first = dict.fromkeys([NOTES] * (NOTES in kept) + [name for name in changed if name not in kept])
        state, _ = encode_noted({**first, **kept, **changed})
        change = Change(self._key, writer, self._saved.revision, self._saved.version, state, next_wake_ms(self.entries))
        made = RowChange.of(change, writes.for_store(1, life))
        if has_indexes and FAILED in writes.collections():
            made.entries = {JOBS: job_entries(self.entries)}
        return made
