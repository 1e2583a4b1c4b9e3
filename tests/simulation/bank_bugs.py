"""Bugs to plant into rows and mail. The bank's checks must find each."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Any

import pytest

from zmqcluster.cluster.workers.mail.inbox_scan import InboxScan
from zmqcluster.cluster.workers.mail.sends import OnCommit
from zmqcluster.core import current_scheduler
from zmqcluster.otp.durable.change_batch import ChangeBatch
from zmqcluster.otp.durable.fenced_deletion import FencedDeletion
from zmqcluster.otp.durable.forgetting import delete_state
from zmqcluster.otp.durable.letters.body import Body, with_body
from zmqcluster.otp.durable.letters.delivery import Delivery
from zmqcluster.otp.durable.letters.inbox import Inbox
from zmqcluster.otp.durable.server_state import ServerState
from zmqcluster.otp.durable.write_set import WriteSet
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import Letter, RowChange
from zmqcluster.stores.store import Key

__all__ = [
    "delay_is_ignored",
    "delete_in_own_transaction",
    "hint_taken_for_the_message",
    "lost_answer_is_forgotten_at_a_stop",
    "lost_hint_is_not_made_up_for",
    "repeated_batch_applied_twice",
    "retry_loses_its_place",
    "rows_of_later_handlers_are_dropped",
    "self_deletion_is_not_fenced",
]


def repeated_batch_applied_twice(patch: pytest.MonkeyPatch) -> None:
    """The store takes the retry of a change for a new one, as it may for a state without rows."""
    patch.setattr(MemoryStore, "_is_repeated", lambda store, change: False)


def delete_in_own_transaction(patch: pytest.MonkeyPatch) -> None:
    """The receiver commits its change, and then deletes the letter, as one acknowledges a message to a broker."""

    def consume(delivery: Delivery) -> None:
        store = delivery._state.writer.store
        delivery._after_commit(lambda: current_scheduler().spawn(store.replace_letter(delivery.letter, None)))

    patch.setattr(Delivery, "consume", consume)


def hint_taken_for_the_message(patch: pytest.MonkeyPatch) -> None:
    """A hint carries its letters, and the receiver handles them without asking whether they still exist."""
    carried: defaultdict[tuple[MemoryStore, Key], list[Letter]] = defaultdict(list)
    save_rows, on_hint = MemoryStore._save_rows, Inbox.on_hint

    def save_without_check(store: MemoryStore, change: RowChange) -> bool:
        existing = [each for each in change.rows.consumed if store.mail_table.get(change.key, each)]
        for letter in change.rows.sent:
            if letter.due_ms == 0 and letter.id not in change.rows.consumed:
                carried[store, letter.to].append(letter)
        return save_rows(store, RowChange.of(change, change.rows._replace(consumed=existing)))

    def take_letters(inbox: Inbox) -> None:
        state: Any = inbox._state
        if not inbox.is_busy and (letters := carried.pop((state.writer.store, state.store_key), None)):
            inbox._letters.extend(letters)
            inbox._ask_for_turns()
        on_hint(inbox)

    patch.setattr(MemoryStore, "_save_rows", save_without_check)
    patch.setattr(Inbox, "on_hint", take_letters)


def lost_hint_is_not_made_up_for(patch: pytest.MonkeyPatch) -> None:
    """Only its hint tells of a letter: nobody scans the inboxes."""
    patch.setattr(InboxScan, "start", lambda scan: None)


def retry_loses_its_place(patch: pytest.MonkeyPatch) -> None:
    """A letter whose handler has raised goes to the end of the inbox."""

    def with_later_id(letter: Letter, body: Body, due_ms: int | None = 0) -> Letter:
        return with_body(letter._replace(id=b"\xff" + letter.id[1:]), body, due_ms)

    patch.setattr("zmqcluster.otp.durable.letters.delivery.with_body", with_later_id)


def delay_is_ignored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(OnCommit, "after", lambda send, delay_s: send)


def rows_of_later_handlers_are_dropped(patch: pytest.MonkeyPatch) -> None:
    """Of the handlers that share a commit, only the first writes its rows."""
    extend = WriteSet.extend

    def extend_without_rows(writes: WriteSet, key: Key, later: WriteSet) -> None:
        later.written.clear()
        extend(writes, key, later)

    patch.setattr(WriteSet, "extend", extend_without_rows)


def self_deletion_is_not_fenced(patch: pytest.MonkeyPatch) -> None:
    """A worker that forgets itself deletes whatever revision is the newest."""

    async def run(deletion: FencedDeletion) -> Any:
        return await delete_state(deletion._instance.writer.store, deletion._instance.store_key)

    patch.setattr(FencedDeletion, "run", run)


def lost_answer_is_forgotten_at_a_stop(patch: pytest.MonkeyPatch) -> None:
    """A node that stops repeats an interrupted request as if it were the first, and its servers wait for that."""
    save, on_exit = ChangeBatch._save, ServerState.on_exit

    async def save_without_memory(batch: ChangeBatch, changes: Any) -> Any:
        try:
            return await save(batch, changes)
        except asyncio.CancelledError:
            batch.has_failed = batch.has_lost_answer = False
            raise

    def keep_replies(state: ServerState) -> None:
        with patch.context() as inner:
            inner.setattr(ServerState, "has_unsaved", lambda state: False)
            on_exit(state)

    patch.setattr(ChangeBatch, "_save", save_without_memory)
    patch.setattr(ServerState, "on_exit", keep_replies)
