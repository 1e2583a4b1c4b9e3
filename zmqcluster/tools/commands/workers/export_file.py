"""Reader of exported states: lines of JSON, each with the ``kind`` and ``name`` of a server. Only add to this format.

    "version", "state", "encoded"       a state. The last is its exact form, if the readable one is not exact
        "encoded_rows"                  rows of it: a list of [collection, key, value]
        "continued": true               more lines belong to it, up to "end"
        "jobs"                          its unfinished jobs, if the line has all its rows
        "omitted"                       it is an overview, which lacks rows or mail
    "encoded_rows"                      more rows; a row of a Log or Table also has "attribute", "key" and "value"
    "encoded_message", "message"        a letter: [id, kind and name of the sender, due time, body]
    "end": {"rows": 2, "messages": 1}   the counts of the server; with "changed": true if it changed meanwhile
    "inconsistent": true                the kind has changed during its export. This line has no ``name``

Encoded fields are the message encoding in base64. The letters of a server without a state stand alone. A field that
an import would ignore is refused, and so is an edit that it cannot apply.
"""

import io
import json
import re
import sqlite3
import sys
from base64 import b64decode
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from zmqcluster.core import decode, encode
from zmqcluster.durable.once.replies import GENERATIONS
from zmqcluster.durable.state.state_format import ALARMS, JOBS, TIMEOUTS, next_wake_ms, noted_entries, with_entries
from zmqcluster.errors import ConfigError
from zmqcluster.otp.server.job_info import LATER
from zmqcluster.stores.row_store import Letter
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Key
from zmqcluster.tools.commands.workers.readable import ReadableRows, jobs_with_rows, readable_jobs, values_of_letter
from zmqcluster.tools.monitoring.readable_state import KeyText, is_internal, readable_state, shown

VERSION_MAX = 2**31 - 1  # of the column in PostgreSQL
USE_ALL = "export it with --all, and with this release of zmqcluster"
STATE_FIELDS = ("version", "state", "encoded", "encoded_rows", "continued", "jobs")
ROW_FIELDS = ("attribute", "key", "value")
CHANGE_ROWS = "Undo the edit, and change rows in a handler or in code_change"
CHANGE_MAIL = "Undo the edit: the command mail retries, returns and drops messages"
CHANGE_JOBS = "Undo the edit or remove the field, and cancel jobs through their worker"

Row = tuple[str, bytes, bytes]  # collection, key, value
Line = dict[str, Any]

STRING = r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*\""""
TOKEN = re.compile(rf"{STRING}|, |\w+|.", re.DOTALL)  # a token of a ``repr``
IN_HANDLER = "Undo the edit, and make the change in a handler or in code_change"


class ExportedState(NamedTuple):
    """The state of one server. The rows that follow it in the file belong to this server."""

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
    with closing(ExportParser()) as parser:
        for number, text in _lines(file):
            try:
                line = json.loads(text, object_pairs_hook=_object_of)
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
        # Names and values may have the other line separators of Unicode.
        lines = io.TextIOWrapper(source, "utf-8-sig", "surrogateescape", newline="\n")
        stack.callback(lines.detach)
        number = 1
        try:
            for text in lines:
                if text.strip():
                    yield number, text.encode().decode()
                number += 1
        except UnicodeError:
            raise ConfigError(f"{file} is not UTF-8 text, in line {number}: save it as UTF-8") from None


def _object_of(pairs: list[tuple[str, Any]]) -> Line:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError(f"an object has {Counter(name for name, _ in pairs).most_common(1)[0][0]!r} twice")
    return found


class ExportParser:
    """Checks that the lines of each server are complete. ``key`` is the server whose end is expected."""

    def __init__(self) -> None:
        self.key: Key | None = None
        self._readable = ReadableRows(encode({}))
        self._counts = {"rows": 0, "messages": 0}
        self._last_row: tuple[str, bytes] | None = None
        self._seen = sqlite3.connect("")  # in a temporary file, because an export may have millions of servers
        self._seen.execute("CREATE TABLE seen (key BLOB PRIMARY KEY, digest BLOB) WITHOUT ROWID")

    def close(self) -> None:
        self._seen.close()

    def parts_of(self, line: Line) -> Iterator[Part]:
        """Raises KeyError, ValueError or TypeError."""
        if "inconsistent" in line:
            raise ValueError(f"{line['kind']} changed during the export: make a backup, and export that")
        if "omitted" in line:
            raise ValueError(f"it is an overview without the {line['omitted']}: {USE_ALL}")
        if "encoded_rows" not in line and "version" not in line and line.keys() & ROW_FIELDS:
            raise ValueError(f"its row has no encoded_rows, and an import cannot add one. {CHANGE_ROWS}")
        is_state = "version" in line or not line.keys() & {"encoded_rows", "encoded_message", "end"}
        state = _state_of(line) if is_state else None
        key = Key(_text_of(line, "kind"), _text_of(line, "name"))
        if self.key is not None and (is_state or key != self.key):
            missing = f"the last line of {self.key.kind} {self.key.name!r} is missing before it"
            raise ValueError(missing if is_state else f"it is of {key.kind} {key.name!r}, and {missing}")
        if state is not None:
            _check_fields(line, *STATE_FIELDS)
            yield from self._begin(key, state, line)
        elif "encoded_message" in line:
            _check_fields(line, "message", "encoded_message")
            self._counts["messages"] += 1
            yield _letter_of(key, line, has_receiver=self.key is not None)
        elif self.key is None:
            raise ValueError(f"the state of {key.kind} {key.name!r} is missing before it")
        elif "end" in line:
            _check_fields(line, "end")
            self._end(line["end"])
        else:
            _check_fields(line, "encoded_rows", *ROW_FIELDS)
            yield self._rows_of(line)

    def _begin(self, key: Key, state: bytes, line: Line) -> Iterator[Part]:
        self._readable, self._counts, self._last_row = ReadableRows(state), {"rows": 0, "messages": 0}, None
        self._check_first(key, encode([_version_of(line), state]))
        if line.get("continued"):
            self.key = key
        elif self._readable.attributes:
            raise ValueError(f"it lacks the rows of {min(self._readable.attributes)}: {USE_ALL}")
        elif "encoded_rows" not in line:  # the state has all stored replies, and they are copied to rows again
            state = with_entries(state, {}, (GENERATIONS,))
        yield ExportedState(*key, _version_of(line), state, next_wake_ms(readable_state(state)))
        rows = self._rows_of(line) if "encoded_rows" in line else []
        if "jobs" in line:
            exported = readable_jobs(jobs_with_rows(state, rows)).get("jobs", [])
            check_unedited("list of jobs", line["jobs"], exported, CHANGE_JOBS)
        if "encoded_rows" in line:
            yield rows

    def _check_first(self, key: Key, content: bytes) -> None:
        """Refuse a second state of a server, unless it is the same: joined exports may overlap."""
        name, digest = encode([*key]), sha256(content).digest()[:16]
        if self._seen.execute("INSERT OR IGNORE INTO seen VALUES (?, ?)", (name, digest)).rowcount:
            return
        if self._seen.execute("SELECT digest FROM seen WHERE key = ?", (name,)).fetchone() != (digest,):
            raise ValueError(f"an earlier line has another state of {key.kind} {key.name!r}: remove one of them")

    def _rows_of(self, line: Line) -> list[Row]:
        rows: list[Row] = []
        decoded: Any = decode(_bytes_of(line, "encoded_rows"))
        for collection, key, value in decoded:
            if (type(collection), type(key), type(value)) != (str, bytes, bytes):
                raise ValueError("encoded_rows is not as it was exported")
            if self._last_row is not None and self._last_row[0] == collection and self._last_row[1] >= key:
                raise ValueError("its row is repeated, or out of order")
            self._last_row = collection, key
            rows.append((collection, key, value))
        if found := {name: line[name] for name in ROW_FIELDS if name in line}:
            check_unedited("row", found, self._readable.values_of(*rows[0]) if len(rows) == 1 else {}, CHANGE_ROWS)
        self._counts["rows"] += len(rows)
        return rows

    def _end(self, end: Line) -> None:
        if "changed" in end:
            raise ValueError("the server changed during the export: make a backup, and export that")
        for name, count in self._counts.items():
            if end[name] != count:
                raise ValueError(f"the server was exported with {end[name]} {name}, and the file has {count}")
        check_unedited("end", end, self._counts, "Undo the edit")
        self.key = None


def _check_fields(line: Line, *known: str) -> None:
    if unknown := line.keys() - {"kind", "name", *known}:
        raise ValueError(f"its field {min(unknown)!r} would not be saved: such a line has only {', '.join(known)}")


def _letter_of(key: Key, line: Line, *, has_receiver: bool) -> ExportedLetter:
    match decode(_bytes_of(line, "encoded_message")):
        case [bytes(letter_id), str(kind), str(name), int() | None as due_ms, bytes(body)]:
            found = ExportedLetter(has_receiver, (key.kind, key.name), letter_id, (kind, name), due_ms, body)
        case _:
            raise ValueError("encoded_message is not as it was exported")
    return _with_message(found, line["message"]) if "message" in line else found


def _with_message(found: ExportedLetter, message: Any) -> ExportedLetter:
    """Return a letter with the sender of its readable form, so that a worker can be renamed. Refuse other edits."""
    if not isinstance(message, dict):
        raise ValueError("its message is not a JSON object")
    if isinstance(sender := message.get("sender"), dict) and not is_internal(found.sender[0]):
        found = found._replace(sender=(_text_of(sender, "kind"), _text_of(sender, "name")))
    was_delayed = message.get("status") == "delayed"  # it may be due by now
    exported = values_of_letter(found.letter(), 0 if was_delayed else now_ms())
    exported["id"] = message.get("id")  # it is not saved, but computed from the receiver, which may be renamed
    check_unedited("message", message, exported, CHANGE_MAIL)
    return found


def _bytes_of(line: Line, field: str) -> bytes:
    try:
        return b64decode(line[field], validate=True)
    except (TypeError, ValueError):
        raise ValueError(f"{field} is not base64, as it was exported") from None


def _text_of(line: Line, field: str) -> str:
    value = line[field]
    if type(value) not in (str, int) or value == "":
        raise ValueError(f"{field} must be a non-empty string, not {value!r}")
    return str(value).encode().decode()  # which refuses half a surrogate pair


def _version_of(line: Line) -> int:
    version = float(line["version"])
    if isinstance(line["version"], bool) or not version.is_integer() or not 1 <= version <= VERSION_MAX:
        raise ValueError(f"version must be an integer from 1 to {VERSION_MAX}, not {line['version']!r}")
    return int(version)


def _state_of(line: Line) -> bytes:
    """Return the state of a line. Raises ValueError if no server could load it, or if the line has two of them."""
    encoded = _bytes_of(line, "encoded") if "encoded" in line else encode(line["state"])
    state = readable_state(encoded)
    try:
        int(next_wake_ms(state) or 0)
    except (AttributeError, LookupError, TypeError, ValueError):
        raise ValueError(f"{ALARMS}, {TIMEOUTS} or {JOBS} is not as it was exported") from None
    if "encoded" in line and "state" in line:
        return with_edits(encoded, line["state"])
    return encoded


# --- edits: the differences between the readable parts of a line and its encoded ones
#
# Rule: an edit is applied or refused. An attribute that JSON holds exactly takes its value from the file. Everything
# else must be as it was exported, down to its type: 1, 1.0 and true differ. Only the order of a set is free, because it
# differs between processes, and that of the names in a JSON object.


def with_edits(encoded: bytes, found: Any) -> bytes:
    """Return a state with the edits of ``found``, its readable form. Raises ValueError if one cannot be applied."""
    if not isinstance(found, dict):
        raise ValueError("its state has no attributes by name")
    entries, exported = noted_entries(encoded), readable_state(encoded) | ReadableRows(encoded).summaries()
    if not any(map(is_internal, found)):  # only the exports of release 0.1.0 show them
        exported = {name: value for name, value in exported.items() if not is_internal(name)}
    changed, removed = {}, []
    for name in found | exported:
        is_attribute = not is_internal(name) and (name in entries or name not in exported)
        if is_attribute and name not in found:
            removed.append(name)
        elif is_attribute and (name not in entries or encode(shown(exported[name])) == entries[name]):
            if encode(found[name]) != entries.get(name):
                changed[name] = found[name]
        elif (path := _difference(_only(name, found), _only(name, exported))) is not None:
            why = "holds a value that JSON does not have" if is_attribute else "is no plain attribute"
            raise ValueError(f"its state was edited at {path:.200}, and {name!r} {why}. {IN_HANDLER}")
    if (changed or removed) and exported.keys() == entries.keys() and encode(shown(exported)) == encoded:
        raise ValueError("its state was edited, or encoded was: no export has both for this state. Remove one of them")
    return with_entries(encoded, changed, tuple(removed))


def check_unedited(what: str, found: Any, exported: Any, advice: str) -> None:
    """Raise ValueError unless ``found`` is the JSON of ``exported``, which is a readable value."""
    if (path := _difference(found, exported)) is not None:
        raise ValueError(f"its {what} was edited{path and ' at '}{path:.200}, which an import cannot apply. {advice}")


def _only(name: str, fields: dict[str, Any]) -> dict[str, Any]:
    return {name: fields[name]} if name in fields else {}


def _difference(found: Any, exported: Any) -> str | None:
    """Return the path of the first edit, such as ``['cart'][0]``; None if there is none."""
    if isinstance(exported, dict) and isinstance(found, dict):
        values = {key if isinstance(key, str) else json.dumps(key): value for key, value in exported.items()}
        names = {_sorted_sets(key): key for key in values if type(key) is KeyText and key not in found}
        keys = {name: name if name in values else names.pop(_sorted_sets(name), None) for name in found}
        if odd := [name for name, key in keys.items() if key is None] or sorted(values.keys() - keys.values()):
            return f"[{odd[0]!r}]"
        pairs = [(name, found[name], values[key]) for name, key in keys.items() if key is not None]
    elif isinstance(exported, list | tuple) and isinstance(found, list) and len(found) == len(exported):
        pairs = list(zip(range(len(found)), found, exported, strict=True))
    else:
        return None if _is_same(found, exported) else ""
    for place, found_part, exported_part in pairs:
        if (path := _difference(found_part, exported_part)) is not None:
            return f"[{place!r}]{path}"
    return None


def _is_same(found: Any, exported: Any) -> bool:
    text = shown(exported)
    if repr(found) == repr(text):
        return True
    # Only a ``repr`` can have a set in it: that of the set itself, or of one of our own classes.
    return type(found) is str and text == repr(exported) and _sorted_sets(found) in map(_sorted_sets, _forms_of(text))


def _forms_of(text: str) -> list[str]:
    """Return a ``repr`` as this release and earlier ones write it: their JobInfo lacks its last fields."""
    forms = [text]
    for name, default in reversed(LATER.items()) if "JobInfo(" in text else ():
        forms.append(forms[-1].replace(f", {name}={default!r})", ")"))
    return forms


def _sorted_sets(text: str) -> str:
    """Return a ``repr`` with the elements of each pair of braces sorted."""
    groups = [[""]]  # the open brackets, each with its elements so far
    for token in TOKEN.findall(text):
        if token == ", ":
            groups[-1].append("")
        elif token in "([{":
            groups[-1][-1] += token
            groups.append([""])
        elif token in ")]}" and len(groups) > 1:
            elements = groups.pop()
            groups[-1][-1] += ", ".join(sorted(elements) if token == "}" else elements) + token
        else:
            groups[-1][-1] += token
    return "".join(", ".join(elements) for elements in groups)
