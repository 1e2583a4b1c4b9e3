"""Lookup of a task in the store. It starts no worker, and needs no other node."""

from __future__ import annotations

import asyncio
from typing import cast

from zmqcluster.core import DEFAULT_TIMEOUT_S
from zmqcluster.django.records import Record
from zmqcluster.django.worker import KIND
from zmqcluster.durable.jobs.unstarted import cancelled_letter, is_cancellation
from zmqcluster.durable.mail.letter import body_of
from zmqcluster.durable.state.state_format import decode_state
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import CallTimeout
from zmqcluster.stores.row_store import InboxRange, Letter, RowStore
from zmqcluster.stores.store import Key

__all__ = ["Found", "find_task", "request_in"]

Found = tuple[Record, Record] | None  # the request and the progress
LATEST_MS = 2**63 - 1


async def find_task(result_id: str) -> Found:
    """One commit turns the letter into the state, so the state is read again after the inbox. Raises CallTimeout."""
    key = Key(KIND, result_id)
    try:
        async with asyncio.timeout(DEFAULT_TIMEOUT_S):
            return await _in_state(key) or await _in_inbox(key) or await _in_state(key)
    except TimeoutError:
        error = CallTimeout("the store of the tasks", DEFAULT_TIMEOUT_S)
        error.store_problem = current_writer().problem()
        raise error from None


async def _in_state(key: Key) -> Found:
    saved = await current_writer().read(key)
    state = {} if saved.state is None else decode_state(saved.state)
    return (state["request"], state["progress"]) if state.get("request") else None


async def _in_inbox(key: Key) -> Found:
    writer = current_writer()
    page = await writer.queries.ask(cast("RowStore", writer.store).read_mail, InboxRange(key, LATEST_MS, 1))
    request = request_in(page.items[0]) if page.items else None
    return None if request is None else (request, {})


def request_in(letter: Letter) -> Record | None:
    """Return the request of the task that a letter brings; None for any other letter.

    A task that the command ``jobs`` has cancelled is still found, until a node records that.
    """
    body = body_of(cancelled_letter(letter) if is_cancellation(letter) else letter)
    return body.decoded_arguments()[0][0] if body.method == "accept" else None
