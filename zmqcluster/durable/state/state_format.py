"""Stored format of the state of a durable server: a dict in the message encoding.

    {"zc.notes": {"last": [checksum, [note, ...], indexes]}, "zc.replies": {...}, "total": 5, "last": ["entry", 5]}

An *entry* is an attribute of the server, or data of the library, whose name begins with "zc.". Single entries can be
read and replaced without the classes of the program.

**Notes** name the fields of the dataclasses in a value (native/notes.py). Releases that do not know notes must be able
to read a state, so the optional notes are moved from each entry to ``zc.notes``, which such a release writes back
unchanged. If it has changed an entry, the checksum no longer matches, and the entry's fields are read by position.

**Due times** say when a sleeping server must be started. They are Unix times in ms, in these entries:

    ALARMS                     {name: when it rings next}
    TIMEOUTS                   {name: (when it is due, content)}
    JOBS                       {id: [method, status, attempt, when it was started, when it is due, ...]}
    REPEATS                    {name: [the time of the schedule that rings next, *Schedule]}
    RETRIES[ALARMS], ...       {name: [when it is retried, the time for which it was set, attempts that have failed]}
    MARKS[ALARMS], ...         {name: [when it is due, attempts that were lost, whether one has begun, a claim if any]}
    DEADLINE                   [when ``forget_after_s`` is checked, ...]

A state is due at the earliest time in the first three tables. If they have none, it is due at its DEADLINE.

An older release writes the tables that it does not know back unchanged. An entry of RETRIES or MARKS is therefore valid
only if the alarm still has its time, and an entry of REPEATS may have lost its alarm. Release 0.3 writes ROLLBACK_ALARM
into the REPEATS of a state with a deadline. That is no alarm, and is ignored.
"""

from collections.abc import Mapping
from typing import Any
from zlib import crc32

from zmqcluster.core import decode, encode
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import decode_stored, encode_noted, encode_stored, join_notes, split_notes, split_parts
from zmqcluster.native.notes import Undecoded

NOTES = "zc.notes"
REPLIES = "zc.replies"
_NOTES_TEXT = NOTES.encode()

IMPORTING = "zc.importing"  # [life, Unix time in ms] of an import that is writing the rows of the next life
FORMER_LIVES = "zc.former_lives"  # the numbers that this life had before imports; letters in transit name them
_PLACEHOLDER_START = encode({IMPORTING: None})[:-1]

ALARMS = "zc.alarms"
TIMEOUTS = "zc.timeouts"
REPEATS = "zc.alarms.repeats"
DEADLINE = "zc.forget"
ROLLBACK_ALARM = "zc.forget_after_s"
RETRIES = {ALARMS: "zc.alarms.retries", TIMEOUTS: "zc.timeouts.retries"}
MARKS = {ALARMS: "zc.alarms.marks", TIMEOUTS: "zc.timeouts.marks"}
EXPIRY = "zc.expiry"  # the marks from which the sweep measures the age of what expires
JOBS = "zc.jobs"
SENT = "sent_ms"  # entry of the body of a delayed start of a job: a cancellation spares the starts sent after it
NEVER_MS = 1 << 49  # the time of a job that waits without a timeout
_JOB_DUE_MS = 4  # the only position in the record of a job that is known outside jobs/record.py


def encode_state(state: dict[str, Any]) -> bytes:
    """Return the bytes to save for the attributes of a server and its extra fields."""
    encoded, has_notes = encode_stored(state)
    if not has_notes:
        return encoded
    notes: dict[str, object] = {}
    entries: dict[str, object] = {NOTES: notes}
    for name, content in zip(state, split_parts(encoded)[1::2], strict=True):
        plain, table, indexes = split_notes(content)
        entries[name] = Undecoded(plain)
        if table:
            notes[name] = [crc32(plain), table, indexes]
    return encode_noted(entries)[0] if notes else encoded


def decode_state(encoded: bytes) -> dict[str, Any]:
    """Return what ``encode_state`` was given. Raises DecodeError for an attribute that cannot be decoded."""
    state = decode_entries(encoded)
    for name, value in state.items():
        if type(value) is Undecoded and value.error is not None:
            raise DecodeError(value.error.offset, f"{value.error.problem}, in the attribute {name!r}")
    return state


def decode_entries(encoded: bytes) -> dict[str, Any]:
    """As ``decode_state``, with an Undecoded for an entry or a kept reply whose class this program lacks or refuses."""
    if encoded.find(_NOTES_TEXT) < 0:  # ``in`` first tries it as an int, and builds a TypeError
        try:
            return decode_stored(encoded)  # type: ignore[return-value]
        except DecodeError:
            pass  # it is raised again below, or belongs to one entry
    state = {name: decode_or_keep(content) for name, content in noted_entries(encoded).items()}
    replies = state.get(REPLIES)
    if type(replies) is Undecoded:
        state[REPLIES] = {key: decode_or_keep(content) for key, content in split_entries(replies.content).items()}
    return state


def noted_entries(encoded: bytes) -> dict[str, bytes]:
    """Return the bytes of each entry, with its notes put back. Raises DecodeError."""
    entries = split_entries(encoded)
    if NOTES not in entries:
        return entries
    notes: Any = decode(entries.pop(NOTES))
    try:
        for name, (checksum, table, indexes, *_) in notes.items():
            if name in entries and crc32(entries[name]) == checksum:
                entries[name] = join_notes(entries[name], table, indexes)
    except (AttributeError, TypeError, ValueError):
        raise DecodeError(0, f"{NOTES} is malformed") from None
    return entries


def split_entries(encoded: bytes) -> dict[str, bytes]:
    """Return the bytes of each entry as they are stored. Raises DecodeError."""
    first_byte = encoded[:1]
    is_dict = first_byte in (b"\xde", b"\xdf") or b"\x80" <= first_byte < b"\x90"  # the maps of MessagePack
    parts = split_parts(encoded) if is_dict else []
    names: list[Any] = [decode(name) for name in parts[::2]]
    if not is_dict or not all(type(name) is str for name in names):
        raise DecodeError(0, "it has no attributes by name")
    return dict(zip(names, parts[1::2], strict=True))


def decode_or_keep(content: bytes) -> object:
    """Return the decoded value, or an Undecoded with the reason."""
    try:
        return decode_stored(content)
    except DecodeError as error:
        return Undecoded(content, error.with_traceback(None))


def entry_of(state: bytes | None, name: str) -> Any:
    """Return one internal entry of a stored state, or None. Raises DecodeError."""
    if state is None or name.encode() not in state:
        return None
    content = noted_entries(state).get(name)
    return None if content is None else decode_stored(content)


def with_entries(state: bytes, changed: Mapping[str, object], removed: tuple[str, ...] = ()) -> bytes:
    """Return ``state`` with some entries set and others removed. Raises DecodeError."""
    if not changed and not any(name.encode() in state for name in removed):
        return state
    noted_entries(state)  # which checks the notes
    kept = {name: Undecoded(content) for name, content in split_entries(state).items() if name not in removed}
    return encode_noted({**kept, **changed})[0]


def is_placeholder(state: bytes | None) -> bool:
    """Whether an unfinished import has written this state for a server that had none."""
    return state is not None and state.startswith(_PLACEHOLDER_START)


def next_wake_ms(state: dict[str, Any]) -> int | None:
    """Return when a server with this state must be started, if it sleeps."""
    alarms = state.get(ALARMS)
    first_ms: int | None = min(alarms.values()) if alarms else None
    if TIMEOUTS in state:
        for due_ms, _ in state[TIMEOUTS].values():
            if first_ms is None or due_ms < first_ms:
                first_ms = due_ms
    # This runs at each commit. If the timeouts have the time of the first job, the jobs need not be read.
    if JOBS in state and JOBS not in state.get(TIMEOUTS, ()):
        for job in state[JOBS].values():
            due_ms = job[_JOB_DUE_MS]
            if due_ms < (NEVER_MS if first_ms is None else first_ms):
                first_ms = due_ms
    if first_ms is None and DEADLINE in state:
        first_ms = state[DEADLINE][0]
    return first_ms


def attempts_of(state: dict[str, Any], table: str, name: str, due_ms: int) -> tuple[int, int]:
    """Return the original time of an alarm or timeout that is due at ``due_ms``, and its number of failures."""
    retry_ms, at_ms, failures = state.get(RETRIES[table], {}).get(name, (None, 0, 0))
    return (at_ms, failures) if retry_ms == due_ms else (due_ms, 0)


def stalled_repeats(state: dict[str, Any]) -> list[str]:
    """Return the repeating alarms without a next time: a node of an older release has rung or cancelled them."""
    return [name for name in state.get(REPEATS, ()) if name not in state.get(ALARMS, ()) and name != ROLLBACK_ALARM]
