"""Garbage collection of rows: a large trim or a dropped Table is deleted in steps, each in a commit of its own.

    the state lists a range as garbage ──commit──> ask where its first rows end ──> delete up to there ──commit──> ...

A *collection* is the rows of one Log or Table in the store. *Garbage* is a range of their keys that the server no
longer uses. The state lists the ranges that are left, in its entry GARBAGE, so a later instance continues.

A step begins after a commit, or when the node makes its periodic round over idle servers. A step deletes only between
two handlers, because it queues the server's state for a commit, and a running handler may have half changed that.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from zmqcluster.core import current_scheduler
from zmqcluster.durable.rows.collection import Row, reader_of, rows_of, unread_range
from zmqcluster.durable.rows.stored_format import DROPPED, GARBAGE, ROWS, CollectionHead
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import ClusterError
from zmqcluster.stores.row_store import Page

DELETED_ROWS_MAX = 1_000  # in one step


def delete_later(state: SavedState, collection: str, start: bytes, end: bytes) -> None:
    """Make a range garbage, as part of the running handler's change. It follows earlier garbage of its collection."""
    earlier = state.extra_fields.get(GARBAGE, {}).get(collection)
    state.put(GARBAGE, collection, [start if earlier is None else earlier[0], end])
    state.pending_rows().writes().callbacks.append(partial(_collect_soon, state))


def drop(state: SavedState, name: str) -> None:
    """Remove a Log or a Table from the state, and make its rows garbage."""
    head = CollectionHead(*state.extra_fields[ROWS][name][:4])
    delete_later(state, head.collection, *head.key_range)
    state.put(ROWS, name, None)
    state.extra_fields[DROPPED] = state.extra_fields.get(DROPPED, 0) + 1


def _collect_soon(state: SavedState) -> None:
    asyncio.get_running_loop().call_soon(collect_garbage, state)  # when the writer has handled the commit


def collect_garbage(state: SavedState) -> None:
    """Begin a step, if there is garbage: ask the store where its next rows end."""
    rows = state.pending_rows()
    if GARBAGE in state.extra_fields and not rows.is_collecting and _server_of(state) is not None:
        rows.begin_collecting()
        collection, (start, end) = next(iter(state.extra_fields[GARBAGE].items()))
        answer = asyncio.ensure_future(reader_of(state).page(collection, start, end, DELETED_ROWS_MAX))
        answer.add_done_callback(partial(_on_answer, state, collection, start, end))


def _on_answer(state: SavedState, collection: str, start: bytes, end: bytes, answer: asyncio.Future[Page[Row]]) -> None:
    """Delete the rows that the store has returned, now or after the running handler."""
    state.pending_rows().end_collecting()
    if answer.cancelled() or answer.exception() is not None or _server_of(state) is None:
        return  # the writer has logged an error, and the idle round retries
    step = partial(_delete, state, collection, start, unread_range(answer.result(), start, end)[0])
    if current_scheduler().coroutine_at(state.pid) is None:
        step()
    else:
        rows_of(state).call_after_handler(step)


def _delete(state: SavedState, collection: str, start: bytes, end: bytes) -> None:
    """Delete a range, if the garbage of its collection still begins with it."""
    server = _server_of(state)
    garbage_start, garbage_end = state.extra_fields.get(GARBAGE, {}).get(collection, (None, None))
    if server is None or state.is_in_once or start != garbage_start:
        return
    end = min(end, garbage_end)  # a trim that had extended the garbage may be rolled back
    state.put(GARBAGE, collection, [end, garbage_end] if end < garbage_end else None)
    writes = state.pending_rows().writes()
    writes.delete_range(collection, start, end)
    writes.callbacks.append(partial(_collect_soon, state))
    with suppress(ClusterError):  # it cannot be saved: the server's own settle raises this error too
        state.take_state(server)


def _server_of(state: SavedState) -> Any:
    """Return the server, unless it starts or has crashed."""
    return None if state.has_crashed or not state.has_begun else current_scheduler().server_of(state.pid)
