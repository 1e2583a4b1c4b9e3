"""Garbage collection of rows: a large trim or a dropped Table is deleted in steps, each in a commit of its own.

The state lists the ranges that are left, so a later instance continues. A step begins after a commit, or in the idle
round, and only between two handlers: it settles the state, which a running handler may have half changed.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.otp.durable.rows.layout import DROPPED, GARBAGE, ROWS, Head
from zmqcluster.otp.durable.rows.row_state import RowState
from zmqcluster.stores.row_store import Page, RowRange

__all__ = ["DELETED_ROWS_MAX", "collect_garbage", "delete_later", "drop"]

DELETED_ROWS_MAX = 1_000  # in one step


def delete_later(state: RowState, collection: str, start: bytes, end: bytes) -> None:
    """Make a range garbage, as part of the running handler's change. It follows earlier garbage of its collection."""
    earlier = state.extra_fields.get(GARBAGE, {}).get(collection)
    state.put(GARBAGE, collection, [start if earlier is None else earlier[0], end])
    state.pending_rows().writes().callbacks.append(partial(_collect_soon, state))


def drop(state: RowState, name: str) -> None:
    """Remove a Log or a Table from the state, and make its rows garbage."""
    head = Head(*state.extra_fields[ROWS][name][:4])
    delete_later(state, head.collection, *head.key_range)
    state.put(ROWS, name, None)
    state.extra_fields[DROPPED] = state.extra_fields.get(DROPPED, 0) + 1


def _collect_soon(state: RowState) -> None:
    asyncio.get_running_loop().call_soon(collect_garbage, state)  # when the writer has handled the commit


def collect_garbage(state: RowState) -> None:
    """Begin a step, if there is garbage: ask the store where its next rows end."""
    if GARBAGE not in state.extra_fields or _resting_server(state) is None:
        return
    rows = state.pending_rows()
    if not rows.is_collecting:
        rows.is_collecting = True
        collection, (start, end) = next(iter(state.extra_fields[GARBAGE].items()))
        wanted = RowRange(state.store_key, rows.life, collection, start, end, DELETED_ROWS_MAX)
        state.writer.queries.ask(state.writer.store.read_rows, wanted).add_done_callback(partial(_step, state, wanted))


def _step(state: RowState, wanted: RowRange, answer: asyncio.Future[Page[tuple[bytes, bytes]]]) -> None:
    rows = state.pending_rows()
    rows.is_collecting = False
    if answer.cancelled() or answer.exception() is not None:
        return  # the writer has logged it, and the idle round retries
    server = _resting_server(state)
    if server is None:
        return
    if state.extra_fields.get(GARBAGE, {}).get(wanted.collection) != [wanted.start, wanted.end]:
        collect_garbage(state)  # the range has grown meanwhile
        return
    page = answer.result()
    end = page.items[-1][0] + b"\0" if page.may_have_more else wanted.end
    state.put(GARBAGE, wanted.collection, [end, wanted.end] if end < wanted.end else None)
    writes = rows.writes()
    writes.delete_range(wanted.collection, wanted.start, end)
    writes.callbacks.append(partial(_collect_soon, state))
    with suppress(ClusterError):  # it cannot be saved: the next message crashes the server with this error
        state.take_state(server)


def _resting_server(state: RowState) -> Any:
    """Return the server if it is between two handlers, and all its rows are settled."""
    scheduler = current_scheduler()
    is_busy = scheduler.coroutine_at(state.pid) is not None or state.pending_rows().unsettled is not None
    return None if is_busy or state.has_crashed or not state.has_begun else scheduler.server_of(state.pid)
