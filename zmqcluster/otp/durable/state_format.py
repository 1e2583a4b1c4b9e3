"""State format: the stored bytes of one durable server, a dict in the message encoding.

    {"zc.notes": {"last": [checksum, [note, ...], indexes]}, "zc.replies": {...}, "total": 5, "last": ["entry", 5]}

Releases that do not know notes (see native/notes.py) must be able to read a state. The optional notes are therefore
moved from each entry to ``zc.notes``, which such a release writes back unchanged. If it has changed an entry, the
checksum no longer matches, and that entry is read as it was written: by position.
"""

from __future__ import annotations

from typing import Any
from zlib import crc32

from zmqcluster.core import decode
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import encode_noted, join_notes, split_notes, split_parts
from zmqcluster.native.notes import Undecoded

__all__ = ["NOTES", "REPLIES", "decode_entries", "decode_or_keep", "decode_state", "encode_state", "noted_entries"]

NOTES = "zc.notes"
REPLIES = "zc.replies"
_NOTES_TEXT = NOTES.encode()


def encode_state(state: dict[str, Any]) -> bytes:
    """Return the bytes to save for the attributes of a server and its extra fields."""
    encoded, has_notes = encode_noted(state)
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
            return decode(encoded)  # type: ignore[return-value]
        except DecodeError:
            pass  # it is raised again below, or belongs to one entry
    state = {name: decode_or_keep(content) for name, content in noted_entries(encoded).items()}
    if type(replies := state.get(REPLIES)) is Undecoded:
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
    is_dict = encoded[:1] in (b"\xde", b"\xdf") or b"\x80" <= encoded[:1] < b"\x90"
    parts = split_parts(encoded) if is_dict else []
    names: list[Any] = [decode(name) for name in parts[::2]]
    if not is_dict or not all(type(name) is str for name in names):
        raise DecodeError(0, "it has no attributes by name")
    return dict(zip(names, parts[1::2], strict=True))


def decode_or_keep(content: bytes) -> object:
    """Return the decoded value, or an Undecoded with the reason."""
    try:
        return decode(content)
    except DecodeError as error:
        return Undecoded(content, error.with_traceback(None))
