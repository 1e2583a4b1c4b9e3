"""Bugs to plant into rows and mail. The bank's checks must find each."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Any

import pytest

from zmqcluster.core import current_scheduler
from zmqcluster.durable.cleanup.forgetting import FencedDeletion, delete_state
from zmqcluster.durable.commit.store_requests import ChangeBatch
from zmqcluster.durable.mail.inbox import Inbox
from zmqcluster.durable.mail.letter import Body, with_body
from zmqcluster.durable.server.server_state import ServerState
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.workers.waker import InboxScan, Waker
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import Letter, Page, RowChange
from zmqcluster.stores.store import Key


def repeated_batch_applied_twice(patch: pytest.MonkeyPatch) -> None:
    """The store takes the retry of a change for a new one, as it may for a state without rows."""
    patch.setattr(MemoryStore, "_is_repeated", lambda store, change: False)


def delete_in_own_transaction(patch: pytest.MonkeyPatch) -> None:
    """The receiver commits its change, and then deletes the letter, as one acknowledges a message to a broker."""
    save = ChangeBatch._save

    async def save_then_delete(batch: ChangeBatch, changes: list[Any]) -> Any:
        store: Any = batch._store
        stripped = [_without_consumed(each) for each in changes]
        answers = await save(batch, stripped)
        for change, saved, answer in zip(changes, stripped, answers, strict=True):
            if answer is True and saved is not change:
                handled = set(change.rows.consumed) - set(saved.rows.consumed)
                for letter in filter(None, [store.mail_table.get(change.key, each) for each in sorted(handled)]):
                    current_scheduler().spawn(store.replace_letter(letter, None))
        return answers

    patch.setattr(ChangeBatch, "_save", save_then_delete)


def _without_consumed(change: Any) -> Any:
    """Return a change that deletes only the letters that it replaces."""
    if not isinstance(change, RowChange):
        return change
    replaced = [each.id for each in change.rows.sent if each.id in change.rows.consumed]
    return RowChange.of(change, change.rows._replace(consumed=replaced))


def hint_taken_for_the_message(patch: pytest.MonkeyPatch) -> None:
    """A hint carries its letters, and the receiver handles them without asking whether they still exist."""
    carried: defaultdict[tuple[object, Key], list[Letter]] = defaultdict(list)
    save_rows, open_inbox = MemoryStore._save_rows, Waker.open_inbox

    def save_without_check(store: MemoryStore, change: RowChange) -> bool:
        existing = [each for each in change.rows.consumed if store.mail_table.get(change.key, each)]
        for letter in change.rows.sent:
            if letter.due_ms == 0 and letter.id not in change.rows.consumed:
                carried[store, letter.to].append(letter)
        return save_rows(store, RowChange.of(change, change.rows._replace(consumed=existing)))

    def take_letters(waker: Waker, name: str) -> Inbox | None:
        inbox, store = open_inbox(waker, name), current_writer().store
        if inbox is not None and not inbox.is_busy and (letters := carried.pop((store, Key(waker.kind, name)), None)):
            inbox.set_result(Page(letters, False))
        return inbox

    patch.setattr(MemoryStore, "_save_rows", save_without_check)
    patch.setattr(Waker, "open_inbox", take_letters)


def lost_hint_is_not_made_up_for(patch: pytest.MonkeyPatch) -> None:
    """Only its hint tells of a letter: nobody scans the inboxes."""
    patch.setattr(InboxScan, "start", lambda scan: None)


def retry_loses_its_place(patch: pytest.MonkeyPatch) -> None:
    """A letter whose handler has raised goes to the end of the inbox."""

    def with_later_id(letter: Letter, body: Body, due_ms: int | None = 0) -> Letter:
        return with_body(letter._replace(id=b"\xff" + letter.id[1:]), body, due_ms)

    patch.setattr("zmqcluster.durable.mail.inbox.with_body", with_later_id)


def delay_is_ignored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("zmqcluster.durable.workers.letters.checked_delay", lambda delay_s: 0.0)


def rows_of_later_handlers_are_dropped(patch: pytest.MonkeyPatch) -> None:
    """Of the handlers that share a commit, only the first writes its rows."""
    take_state = ServerState.take_state

    def take_without_rows(state: ServerState, server: Any) -> None:
        if state.rows is not None and state.rows._settled and state.rows.unsettled:
            state.rows.unsettled.written.clear()
        take_state(state, server)

    patch.setattr(ServerState, "take_state", take_without_rows)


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
