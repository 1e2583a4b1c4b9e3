"""An edit of a sleeping server's state keeps the order of entries, the wake time and the index of jobs true."""

from types import SimpleNamespace
from typing import Any

from zmqcluster.core import encode
from zmqcluster.durable.cleanup.stored_state import StoredState
from zmqcluster.durable.indexes.maintenance import job_entries
from zmqcluster.durable.jobs.record import FAILED
from zmqcluster.durable.state.state_format import ALARMS, DEADLINE, JOBS, NOTES, split_entries
from zmqcluster.native.codec import encode_noted
from zmqcluster.native.notes import Undecoded
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.testing import SimulatedStore

KEY = Key("accounts", "a")
WRITER: Any = SimpleNamespace(store=SimulatedStore())


def stored(entries: dict[str, Any]) -> StoredState:
    return StoredState(KEY, Saved(7, 2, encode_noted(entries)[0]))


def test_new_entry_stands_between_notes_and_attributes() -> None:
    state = stored({NOTES: {}, "total": 5})
    state.entries[DEADLINE] = [90]
    expected = encode({NOTES: {}, DEADLINE: [90], "total": 5})
    assert state.change(WRITER, "editor") == Change(KEY, "editor", 7, 2, expected, 90)


def test_wake_time_counts_entries_that_the_edit_has_not_read() -> None:
    state = stored({ALARMS: {"ring": 40}, DEADLINE: [80]})
    state.entries[DEADLINE] = [20]
    assert state.change(WRITER, "editor").wake_ms == 40


def test_index_of_jobs_is_written_only_if_they_change() -> None:
    state = stored({FAILED: {"pay": 1, "ship": 1}})
    failed = state.decode(FAILED)[FAILED]
    assert type(state.change(WRITER, "editor")) is Change
    del failed["pay"]
    change: Any = state.change(WRITER, "editor")
    assert change.entries == {JOBS: job_entries({FAILED: {"ship": 1}})}


def test_entry_of_an_unknown_class_keeps_its_bytes() -> None:
    unknown = b"\xd4\x63\x00"  # an extension type that no release has
    state = stored({"zc.other": Undecoded(unknown), ALARMS: {"ring": 40}})
    del state.decode(ALARMS)[ALARMS]
    change = state.change(WRITER, "editor")
    assert (split_entries(change.state or b""), change.wake_ms) == ({"zc.other": unknown}, None)
