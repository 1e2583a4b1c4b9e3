# cython: language_level=3, annotation_typing=False
"""Transactional outbox: a letter is a write of its sender's commit, after which a hint goes to its receiver.

The ids of one sender grow through restarts, moves and clock skew, because its state holds a hybrid logical clock: the
highest time that it has seen, and a count of its letters. A delayed letter has the time at which it is due.

Compiled as a part of the path of a letter: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

from typing import Any

from zmqcluster.core import new_tuple
from zmqcluster.durable.mail.body import Body, encode_arguments, letter_id
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import ConfigError
from zmqcluster.stores.row_store import Letter, Stage
from zmqcluster.stores.store import Key

__all__ = ["CLOCK", "new_body", "new_letter", "post", "post_body"]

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
    time_ms = max(clock[0], due_ms) if due_ms else clock[0]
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
