# cython: language_level=3, annotation_typing=False
"""Letters: their stored format, their return to the sender, their description for operators, and their sending.

A *letter* is a stored message to a durable server, sent with ``on_commit`` or ``enqueue``. It has an id and a body:

    id      Unix time in ms | sequence number | life of the sender          three big-endian numbers of 8 bytes
    body    {"method": "credit", "arguments": bytes, "life": 7, ...}        the fields of ``Body``; most are optional

A *life* is the number of a server's state from its creation until it is forgotten. An *Undelivered* is a letter that
returns another one to its sender, with the error. A *parked* letter has no due time, and waits for an operator.

The arguments are encoded apart, with their notes, so a release that lacks one of their classes still reads the rest.
Unknown entries are kept and written back. A later release that must not be misread raises ``format``. Reading a letter
needs neither a node nor the classes of the program.

``post`` sends a letter as a write of its sender's commit: a transactional outbox. After that commit a *hint* tells the
receiver to read its inbox. The ids of one sender grow through restarts, moves and clock skew, because its state holds a
hybrid logical clock: the highest time that it has seen, and a count of its letters. The id of a delayed letter has the
time at which it is due.

Compiled as a part of the path of a letter: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

import struct
from hashlib import blake2b
from typing import Any, NamedTuple

from zmqcluster.core import decode, encode, failure_code, new_tuple
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import SENT
from zmqcluster.errors import CallRefused, ConfigError, DecodeError, EncodeError
from zmqcluster.native.brief_text import brief_call
from zmqcluster.native.codec import decode_stored, encode_stored
from zmqcluster.stores.row_store import Letter, Stage
from zmqcluster.stores.store import Key
from zmqcluster.support.constants import STATE_BYTES_MAX

__all__ = [
    "CLOCK",
    "FORMAT",
    "Body",
    "Description",
    "body_of",
    "describe",
    "encode_arguments",
    "is_returnable",
    "letter_id",
    "new_body",
    "new_letter",
    "post",
    "post_body",
    "retried",
    "returned",
    "short_id",
    "time_of",
    "with_body",
]

FORMAT = 1
ID = struct.Struct(">QQQ")


class Body:
    """The contents of a letter. The body of an Undelivered has the method and the arguments of the returned letter."""

    def __init__(self, method: str, arguments: bytes, life: int = 0) -> None:
        self.method = method
        self.arguments = arguments
        self.life = life  # of the worker that gets an Undelivered for it; 0: any. See ``error``
        self.once_key = ""
        self.has_once_key = False  # the empty string is a key too
        self.attempts = 0  # that are known to have begun
        self.is_running = False  # the last attempt has committed its beginning, and no result
        self.retry_ms = 0  # Unix time before which there is no further attempt
        self.delays = 0  # how often it has waited for room. Those runs of its handler are no attempts
        self.problem = ""  # why it waits or is parked
        self.error = b""  # only of an Undelivered: the encoded result of ``failure_code``
        self.format = FORMAT
        self.trace = ""  # the sender's trace context, if tracing is on
        self.unknown: tuple[tuple[str, Any], ...] = ()
        self._is_plain = True

    def replace(self, **fields: Any) -> Body:
        """Return a copy with these fields. Nothing else may set one."""
        copy = Body(self.method, self.arguments, self.life)
        copy._is_plain = False
        for name in () if self._is_plain else (*OPTIONAL, "unknown"):
            setattr(copy, name, getattr(self, name))
        for name, value in fields.items():
            setattr(copy, name, value)
        return copy

    def encoded(self) -> bytes:
        entries = {"method": self.method, "arguments": self.arguments, "life": self.life}
        if not self._is_plain:
            for name in OPTIONAL:
                if getattr(self, name) != getattr(PLAIN, name):
                    entries[name] = getattr(self, name)
            entries.update(self.unknown)
        return encode(entries)

    def decoded_arguments(self) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the arguments and the keywords. Raises DecodeError, for example if this release lacks a class."""
        found: Any = decode_stored(self.arguments)
        if type(found) is not tuple or len(found) != 2 or type(found[0]) is not tuple or type(found[1]) is not dict:
            raise DecodeError(0, "a letter has malformed arguments")
        return found


PLAIN = Body("", b"")
OPTIONAL = (
    "once_key", "has_once_key", "attempts", "is_running", "retry_ms", "delays", "problem", "error", "format", "trace"
)
TYPES = {name: type(getattr(PLAIN, name)) for name in ("method", "arguments", "life", *OPTIONAL)}


def body_of(letter: Letter) -> Body:
    """Return the body of a stored letter. Raises DecodeError."""
    entries: Any = decode(letter.body)
    if type(entries) is not dict or "method" not in entries or "arguments" not in entries:
        raise DecodeError(0, "a letter has no method or no arguments")
    method = entries["method"]
    arguments = entries["arguments"]
    life = entries.get("life")
    if len(entries) == 3 and type(method) is str and type(arguments) is bytes and type(life) is int:
        return Body(method, arguments, life)
    unknown: list[tuple[str, Any]] = []
    for name, value in entries.items():
        if TYPES.get(name) is not type(value):
            if name in TYPES:
                raise DecodeError(0, "an entry of a letter has the wrong type")
            unknown.append((name, value))
    known = {name: value for name, value in entries.items() if name in TYPES}
    return PLAIN.replace(**known, unknown=tuple(unknown))


def with_body(letter: Letter, body: Body, due_ms: int | None = 0) -> Letter:
    """Return the replacement of a letter. It keeps the id, and so its place in the order."""
    return letter._replace(due_ms=due_ms, body=body.encoded())


def encode_arguments(method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> bytes:
    """Encode the arguments of a letter.

    Raises EncodeError if a value cannot be stored, or all exceed STATE_BYTES_MAX.
    """
    encoded = encode_stored((arguments, keywords))[0]
    if len(encoded) > STATE_BYTES_MAX:
        problem = f"{len(encoded)} bytes are more than the limit of {STATE_BYTES_MAX}"
        raise EncodeError(f"the arguments of {method}", problem)
    return encoded


def letter_id(time_ms: int, sequence: int, life: int) -> bytes:
    return ID.pack(time_ms, sequence, life)


def time_of(letter: Letter) -> int:
    """Return the Unix time in ms at which a letter was sent or became due, by its sender's clock."""
    return int.from_bytes(letter.id[:8])


def is_returnable(letter: Letter, body: Body) -> bool:
    """Whether a worker has sent the letter, and it is not itself an Undelivered."""
    return not (body.error or letter.sender.kind.startswith("zc."))


def returned(letter: Letter, body: Body, kind: str, text: str) -> Letter:
    """Return the Undelivered for a letter. It keeps the id, which is unique among all letters of the sender."""
    error = encode(failure_code(CallRefused(letter.to.name, kind, text), True))
    plain = Body(body.method, body.arguments, body.life)
    undelivered = plain.replace(error=error, format=body.format, trace=body.trace)
    return Letter(letter.sender, letter.id, letter.to, 0, undelivered.encoded())


class Description(NamedTuple):
    """A stored letter as an operator sees it.

    ``method`` and ``call`` are empty if the body is malformed. The texts are the user's, and are not escaped.
    """

    status: str  # "parked", "retrying", "waiting" (for a release that can handle it), or "pending" until ``due_ms``
    method: str
    call: str  # such as "credit(int)"; "credit(...)" if this program lacks the class of an argument
    is_undelivered: bool  # it returns that call to the worker that has sent it
    sent_ms: int  # of a delayed letter: when it is due
    attempts: int
    retry_ms: int  # 0: no retry is scheduled
    problem: str


def describe(letter: Letter) -> Description:
    """Return what a letter asks for, and why it has not been handled. Never raises."""
    is_parked = letter.due_ms is None
    try:
        body = body_of(letter)
    except DecodeError as error:
        return Description("parked" if is_parked else "waiting", "", "", False, time_of(letter), 0, 0, str(error))
    try:
        call = brief_call(body.method, *body.decoded_arguments())
    except DecodeError:
        call = f"{body.method}(...)"
    if is_parked:
        status = "parked"
    elif body.retry_ms:
        status = "retrying"
    elif body.problem:
        status = "waiting"
    else:
        status = "pending"
    return Description(
        status, body.method, call, bool(body.error), time_of(letter), body.attempts, body.retry_ms, body.problem
    )


def short_id(letter: Letter) -> str:
    """Return the name of a letter on the command line. It is the same in each store."""
    return blake2b(encode([*letter.to, letter.id]), digest_size=6).hexdigest()


def retried(letter: Letter) -> Letter:
    """Return the replacement that is due now, with all its attempts. An ``Undelivered`` then reaches any life."""
    try:
        body = body_of(letter)
    except DecodeError:
        return letter._replace(due_ms=0)
    life = 0 if body.error else body.life
    return with_body(letter, body.replace(life=life, attempts=0, is_running=False, retry_ms=0, delays=0, problem=""))


# --- sending

CLOCK = "zc.clock"  # entry of the state: [Unix time in ms, letters sent]


def new_body(
    method: str,
    arguments: tuple[Any, ...],
    keywords: dict[str, Any],
    once_key: str | None = None,
    life: int = 0,
    to: Key | None = None,
) -> Body:
    """Return the body of a new letter. With ``to``, it continues the trace of the running code. Raises EncodeError."""
    body = Body(method, encode_arguments(method, arguments, keywords), life)
    tracer = tracing.tracer
    if tracer is not None and to is not None:
        body = body.replace(trace=tracer.send(tracing.Destination("letter", to, method)))
    return body if once_key is None else body.replace(once_key=once_key, has_once_key=True)


def new_letter(sender: Key, life: int, clock: list[int], to: Key, body: Body, now_ms: int, due_ms: int = 0) -> Letter:
    """Return a letter with the sender's next id, and advance its ``clock``, which begins as ``[0, 0]``.

    A sender whose kind begins with "zc." is no worker: its undeliverable letters are parked.
    """
    if now_ms > clock[0]:
        clock[0] = now_ms
    clock[1] += 1
    time_ms = clock[0]
    if due_ms:
        time_ms = max(time_ms, due_ms)
        if body.method.endswith(".start"):
            body = body.replace(unknown=(*body.unknown, (SENT, now_ms)))
    return new_tuple(Letter, to, letter_id(time_ms, clock[1], life), sender, due_ms, body.encoded())


def post(
    state: SavedState,
    to: Key,
    method: str,
    arguments: tuple[Any, ...],
    keywords: dict[str, Any],
    delay_s: float = 0.0,
    once_key: str | None = None,
) -> None:
    """Add a letter to the writes of the running handler.

    Raises:
        ConfigError: the store has no mail. EncodeError: an argument cannot be stored.
        CommitTooLarge: the handler has added too much. After any of these nothing was added.
    """
    writer = state.writer
    if writer.stages.present is Stage.NO_ROWS:
        raise ConfigError(f"{writer.store!r} cannot hold messages between workers: use SQLite or PostgreSQL")
    rows = state.rows or state.pending_rows()
    body = new_body(method, arguments, keywords, once_key, rows.life, to)
    rows.reserve(len(to.name) + len(body.arguments), "a message for", method)
    post_body(state, to, body, writer.clock.unix_ms_after(delay_s) if delay_s > 0 else 0)


def post_body(state: SavedState, to: Key, body: Body, due_ms: int = 0) -> None:
    rows = state.rows or state.pending_rows()
    writes = rows.writes()
    entries = state.extra_fields
    clock = entries.setdefault(CLOCK, [0, 0])
    writes.send(new_letter(state.store_key, rows.life, clock, to, body, state.writer.clock.unix_ms(), due_ms))
