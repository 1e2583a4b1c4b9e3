"""Lookup of a task in the store. It starts no worker, and needs no other node."""

import asyncio
from typing import cast

from zmqcluster.core import DEFAULT_TIMEOUT_S
from zmqcluster.django.execution import failure
from zmqcluster.django.records import Record
from zmqcluster.django.worker import KIND
from zmqcluster.durable.jobs.unstarted import cancelled_letter, is_cancellation
from zmqcluster.durable.mail.letter import body_of, time_of
from zmqcluster.durable.state.state_format import decode_state
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import CallTimeout, JobCancelled
from zmqcluster.stores.row_store import InboxRange, Letter, RowStore
from zmqcluster.stores.store import Key

Found = tuple[Record, Record] | None  # the request and the progress
CANCELLED = "this task was cancelled before a node had accepted it"
LATEST_MS = 2**63 - 1
READ_MAX = 20  # letters: an operator's commands may come before that of a delayed task


async def find_task(result_id: str) -> Found:
    """One commit turns the letter into the state, so the state is read again after the inbox. Raises CallTimeout."""
    key = Key(KIND, result_id)
    try:
        async with asyncio.timeout(DEFAULT_TIMEOUT_S):
            return await _in_state(key) or await _in_inbox(key) or await _in_state(key)
    except TimeoutError:
        error = CallTimeout("the store of the tasks", DEFAULT_TIMEOUT_S)
        raise error.with_details(store_problem=current_writer().problem()) from None


async def _in_state(key: Key) -> Found:
    saved = await current_writer().read(key)
    state = {} if saved.state is None else decode_state(saved.state)
    return (state["request"], state["progress"]) if state.get("request") else None


async def _in_inbox(key: Key) -> Found:
    writer = current_writer()
    page = await writer.queries.ask(cast("RowStore", writer.store).read_mail, InboxRange(key, LATEST_MS, READ_MAX))
    return next(filter(None, map(task_in, page.items)), None)


def task_in(letter: Letter) -> Found:
    """Return the task that a letter brings, also if that is cancelled; None for any other letter."""
    is_cancelled = is_cancellation(letter)
    body = body_of(cancelled_letter(letter) if is_cancelled else letter)
    if body.method != "accept":
        return None
    progress = failure(JobCancelled, CANCELLED) | {"finished_at": time_of(letter) / 1000} if is_cancelled else {}
    return body.decoded_arguments()[0][0], progress
