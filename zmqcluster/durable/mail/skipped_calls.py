"""Skipped calls: those that have repeated an idempotency key with other arguments, and have got the first reply.

Only a person can tell whether such a call was meant to have an effect of its own. So its receiver stores a *notice*
in the commit that precedes the reply: a parked letter with the call, to a kind that no node runs. The tools for parked
letters show and drop it, in earlier releases too, and it is never delivered.

The name of a notice's inbox is the key of the calling step, or OWN_KEYS if the program has chosen the key.
"""

from __future__ import annotations

from typing import Any

from zmqcluster.durable.mail.letter import CLOCK, describe, new_body, new_letter
from zmqcluster.durable.once.kept_replies import STEP_KEY
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import EncodeError
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.stores.store import Key

__all__ = ["SKIPPED_CALLS", "note_skipped_call", "skipped_calls"]

SKIPPED_CALLS = "skipped.calls"
OWN_KEYS = "once"
ARGUMENTS_BYTES_MAX = 10_000
READ_MAX = 10
PROBLEM = "{}() of {} {!r} did not run, and got the reply of a call with other arguments. Both had the key {!r:.100}"


def note_skipped_call(
    state: SavedState, method: str, key: str, arguments: tuple[Any, ...], keywords: dict[str, Any]
) -> None:
    """Add a notice to the running handler's change, if the store can hold letters."""
    if state.writer.stage is Stage.NO_ROWS:
        return
    try:
        body = new_body(method, arguments, keywords)
    except EncodeError:
        body = None
    if body is None or len(body.arguments) > ARGUMENTS_BYTES_MAX:
        body = new_body(method, ("...",), {})
    body = body.replace(problem=PROBLEM.format(method, *state.store_key, key))
    rows = state.pending_rows()
    writes = rows.writes()
    clock = state.extra_fields.setdefault(CLOCK, [0, 0])
    letter = new_letter(state.store_key, rows.life, clock, _inbox_of(key), body, state.writer.clock.unix_ms())
    writes.send(letter._replace(due_ms=None))


def _inbox_of(key: str) -> Key:
    step_key = key.removeprefix(STEP_KEY)[:32]
    if key.startswith(STEP_KEY) and step_key.isalnum():
        return Key(SKIPPED_CALLS, step_key)
    return Key(SKIPPED_CALLS, OWN_KEYS)


async def skipped_calls(store: RowStore, step_key: str | None = None) -> list[str]:
    """Describe the first skipped calls of a step, or of all callers. Raises OSError."""
    found = []
    async for letter in store.letters(SKIPPED_CALLS, step_key):
        found.append(describe(letter).problem)
        if len(found) == READ_MAX:
            break
    return found
