"""Reader of exported states: lines of JSON, each with the ``kind`` and ``name`` of a server. Only add to this format.

    "version", "state", "encoded"       a state. The last is its exact form, if the readable one is not exact
        "encoded_rows"                  rows of it: a list of [collection, key, value]
        "continued": true               more lines belong to it, up to "end"
        "omitted"                       it is an overview, which lacks rows or mail
    "encoded_rows"                      more rows; a row of a Log or Table also has "attribute", "key" and "value"
    "encoded_message", "message"        a letter: [id, kind and name of the sender, due time, body]
    "end": {"rows": 2, "messages": 1}   the counts of the server; with "changed": true if it changed meanwhile

Encoded fields are the message encoding in base64. The letters of a server without a state stand alone.
"""

from __future__ import annotations

import io
import json
import sys
from base64 import b64decode
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from zmqcluster.commands.readable_letter import readable_letter
from zmqcluster.commands.readable_rows import ReadableRows
from zmqcluster.core import decode, encode
from zmqcluster.errors import ConfigError
from zmqcluster.monitoring.readable_state import is_internal, readable_state, shown
from zmqcluster.otp.durable.alarm_tables import ALARMS, TIMEOUTS, next_wake_ms
from zmqcluster.otp.durable.reply_generations import GENERATIONS
from zmqcluster.otp.durable.state_entries import with_entries
from zmqcluster.otp.durable.state_format import noted_entries
from zmqcluster.stores.row_store import Letter
from zmqcluster.stores.store import Key
from zmqcluster.text_encoding import encoding_of

__all__ = ["ExportedLetter", "ExportedState", "Row", "read_export"]

VERSION_MAX = 2**31 - 1  # of the column in PostgreSQL
USE_ALL = "export it with --all, and with this release of zmqcluster"

Row = tuple[str, bytes, bytes]  # collection, key, value
Line = dict[str, Any]


class ExportedState(NamedTuple):
    """The rows that follow it are its own."""

    kind: str
    name: str
    version: int
    state: bytes
    wake_ms: int | None

    @property
    def key(self) -> Key:
        return Key(self.kind, self.name)


class ExportedLetter(NamedTuple):
    """A letter as plain values. ``has_receiver``: the file has the state of its receiver."""

    has_receiver: bool
    to: tuple[str, str]
    id: bytes
    sender: tuple[str, str]
    due_ms: int | None
    body: bytes

    def letter(self) -> Letter:
        return Letter(Key(*self.to), self.id, Key(*self.sender), self.due_ms, self.body)


Part = ExportedState | list[Row] | ExportedLetter


def read_export(file: Path) -> Iterator[Part]:
    """Iterate over the contents of a file; ``-`` is standard input. Raises ConfigError at the first invalid line."""
    parser = Parser()
    for number, text in _lines(file):
        try:
            line = json.loads(text)
            if not isinstance(line, dict):
                raise ValueError("it is not a JSON object")
            yield from parser.parts_of(line)
        except KeyError as missing:
            raise ConfigError(f"line {number} is not an exported state: it has no {missing}") from None
        except (ValueError, TypeError, OverflowError, RecursionError) as problem:
            raise ConfigError(f"line {number} is not an exported state: {problem}") from None
    if parser.key is not None:
        raise ConfigError(f"{file} is incomplete: it ends among the lines of {parser.key.kind} {parser.key.name!r}")


def _lines(file: Path) -> Iterator[tuple[int, str]]:
    with ExitStack() as stack:
        source: Any = sys.stdin.buffer if str(file) == "-" else stack.enter_context(file.open("rb"))
        buffer = io.BufferedReader(source)
        stack.callback(buffer.detach)
        # Names and values may have the other line separators of Unicode.
        lines = io.TextIOWrapper(buffer, encoding_of(buffer.peek(2)), "surrogateescape", newline="\n")
        stack.callback(lines.detach)
        number = 1
        try:
            for text in lines:
                if text.strip():
                    yield number, text.encode().decode()
                number += 1
        except UnicodeError:
            raise ConfigError(f"{file} is not UTF-8 text, in line {number}") from None


class Parser:
    """Checks that the lines of each server are complete. ``key`` is the server whose end is expected."""

    def __init__(self) -> None:
        self.key: Key | None = None
        self._readable = ReadableRows(encode({}))
        self._counts = {"rows": 0, "messages": 0}
        self._last_row: tuple[str, bytes] | None = None

    def parts_of(self, line: Line) -> Iterator[Part]:
        """Raises KeyError, ValueError or TypeError."""
        if "omitted" in line:
            raise ValueError(f"it is an overview without the {line['omitted']}: {USE_ALL}")
        is_state = "version" in line or not line.keys() & {"encoded_rows", "encoded_message", "end"}
        state = _state_of(line) if is_state else None
        key = Key(_text_of(line, "kind"), _text_of(line, "name"))
        if self.key is not None and (is_state or key != self.key):
            raise ValueError(f"the last line of {self.key.kind} {self.key.name!r} is missing before it")
        if state is not None:
            yield from self._begin(key, state, line)
        elif "encoded_message" in line:
            self._counts["messages"] += 1
            yield _letter_of(key, line, has_receiver=self.key is not None)
        elif self.key is None:
            raise ValueError(f"the state of {key.kind} {key.name!r} is missing before it")
        elif "end" in line:
            self._end(line["end"])
        else:
            yield self._rows_of(line)

    def _begin(self, key: Key, state: bytes, line: Line) -> Iterator[Part]:
        self._readable, self._counts, self._last_row = ReadableRows(state), {"rows": 0, "messages": 0}, None
        if line.get("continued"):
            self.key = key
        elif self._readable.attributes:
            raise ValueError(f"it lacks the rows of {min(self._readable.attributes)}: {USE_ALL}")
        elif "encoded_rows" not in line:  # the state has all stored replies, and they are copied to rows again
            state = with_entries(state, {}, (GENERATIONS,))
        yield ExportedState(*key, _version_of(line), state, next_wake_ms(readable_state(state)))
        if "encoded_rows" in line:
            yield self._rows_of(line)

    def _rows_of(self, line: Line) -> list[Row]:
        rows: list[Row] = []
        decoded: Any = decode(b64decode(line["encoded_rows"]))
        for collection, key, value in decoded:
            if (type(collection), type(key), type(value)) != (str, bytes, bytes):
                raise ValueError("encoded_rows is not as it was exported")
            if self._last_row is not None and self._last_row[0] == collection and self._last_row[1] >= key:
                raise ValueError("its row is repeated, or out of order")
            self._last_row = collection, key
            rows.append((collection, key, value))
        if "value" in line:
            (row,) = rows
            if any(_is_edited(line.get(name), value) for name, value in self._readable.fields_of(*row).items()):
                raise ValueError("its row was edited, and differs from encoded_rows: change rows in a handler")
        self._counts["rows"] += len(rows)
        return rows

    def _end(self, end: Line) -> None:
        if "changed" in end:
            raise ValueError("the server changed during the export: make a backup, and export that")
        for name, count in self._counts.items():
            if end[name] != count:
                raise ValueError(f"the server was exported with {end[name]} {name}, and the file has {count}")
        self.key = None


def _letter_of(key: Key, line: Line, *, has_receiver: bool) -> ExportedLetter:
    match decode(b64decode(line["encoded_message"])):
        case [bytes(letter_id), str(kind), str(name), int() | None as due_ms, bytes(body)]:
            found = ExportedLetter(has_receiver, (key.kind, key.name), letter_id, (kind, name), due_ms, body)
        case _:
            raise ValueError("encoded_message is not as it was exported")
    fields, told = readable_letter(found.letter(), 0), line.get("message", {})
    if any(name in told and _is_edited(told[name], fields[name]) for name in ("method", "arguments", "keywords")):
        raise ValueError("its message was edited, and differs from encoded_message")
    return found


def _text_of(line: Line, field: str) -> str:
    value = line[field]
    if type(value) not in (str, int) or value == "":
        raise ValueError(f"{field} must be a non-empty string, not {value!r}")
    return str(value).encode().decode()  # which refuses half a surrogate pair


def _version_of(line: Line) -> int:
    version = float(line["version"])
    if not version.is_integer() or not 1 <= version <= VERSION_MAX:
        raise ValueError(f"version must be an integer from 1 to {VERSION_MAX}, not {line['version']!r}")
    return int(version)


def _state_of(line: Line) -> bytes:
    """Return the state of a line. Raises ValueError if no server could load it, or if the line has two of them."""
    encoded = b64decode(line["encoded"]) if "encoded" in line else encode(line["state"])
    state = readable_state(encoded)
    try:
        int(next_wake_ms(state) or 0)
    except (AttributeError, TypeError, ValueError):
        raise ValueError(f"{ALARMS} or {TIMEOUTS} is not as it was exported") from None
    if "encoded" in line and "state" in line:
        return _with_edits(encoded, shown(state), line["state"])
    return encoded


def _with_edits(encoded: bytes, stored: Line, found: Line) -> bytes:
    """Return a state with the edits of its readable form, if ``encoded`` is needed for its internal entries."""
    if not isinstance(found, dict):
        raise ValueError("its state has no attributes by name")
    skipped = {*ReadableRows(encoded).attributes, *(name for name in stored.keys() ^ found.keys() if is_internal(name))}
    edited = {
        name
        for name in (stored.keys() | found.keys()) - skipped
        if name not in found or name not in stored or _is_edited(found[name], stored[name])
    }
    entries = noted_entries(encoded) if edited else {}
    is_exact = all(encode(stored[name]) == entries[name] for name in edited & stored.keys())
    if edited and not any(map(is_internal, stored)):
        raise ValueError(
            "its state was edited, and differs from encoded. Remove one of them; without encoded, values that JSON "
            "does not have become strings and lists"
        )
    if not is_exact or any(map(is_internal, edited)):
        raise ValueError("its state was edited in a value that JSON does not have: change that in a handler")
    return with_entries(encoded, {name: found[name] for name in found if name in edited}, tuple(edited - found.keys()))


def _is_edited(found: Any, shown: Any) -> bool:
    """Whether ``found`` is not what was ``shown``. Texts with a set in them have another order in each process."""
    if isinstance(shown, dict) and isinstance(found, dict):
        return found.keys() != shown.keys() or any(_is_edited(found[name], shown[name]) for name in shown)
    if isinstance(shown, list) and isinstance(found, list):
        return len(found) != len(shown) or any(map(_is_edited, found, shown))
    if isinstance(shown, str) and isinstance(found, str) and "{" in shown:
        return sorted(found) != sorted(shown)
    return bool(found != shown)
