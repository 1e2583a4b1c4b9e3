"""Submission: a change that no server has made, in the group commit of the state writer."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from zmqcluster.core import ChangeQueue, CommitTracker
from zmqcluster.stores.row_store import RowChange
from zmqcluster.stores.store import Change

__all__ = ["Submission"]

FIELDS = SimpleNamespace(version=1)


class Submission(CommitTracker):
    """A change that waits for the next transaction. Its ``rows`` replace the change that the core makes."""

    __slots__ = ("answer",)

    def __init__(self, writer: ChangeQueue, change: Change) -> None:
        CommitTracker.__init__(self, FIELDS, change.key, writer)
        self.answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()  # whether it is accepted
        letters = change.rows.sent if isinstance(change, RowChange) else ()
        self.rows = SimpleNamespace(
            sent_bytes=sum(len(letter.body) for letter in letters),
            attach=lambda _: change,
            on_saved=lambda: self.on_answer(True),
        )
        self.writer.save(self)

    def on_answer(self, answer: bool | Exception | None, *, is_unsure: bool = False) -> None:
        if self.answer.done():
            return  # the node stops
        if isinstance(answer, Exception):
            self.answer.set_exception(answer)
        else:
            self.answer.set_result(bool(answer))
