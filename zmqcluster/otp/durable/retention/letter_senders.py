"""LetterSenders: finds out which servers have sent a letter that is still stored, and may therefore return to them.

Mail has no index by sender. All servers that ask at about the same time share one listing of it.
"""

from __future__ import annotations

import asyncio

from zmqcluster.otp.durable.committer import Committer
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.store import Key

__all__ = ["LetterSenders"]

PAUSE_FACTOR = 9  # listings take at most a tenth of the time


class LetterSenders:
    """It has a process only while servers ask, and at most one question of each."""

    def __init__(self, writer: Committer) -> None:
        self._writer = writer
        self._waiting: list[tuple[Key, asyncio.Future[bool]]] = []
        self._is_running = False

    def has_sent(self, key: Key) -> asyncio.Future[bool]:
        """Return the answer of a listing that begins after this call, or its error."""
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiting.append((key, answer))
        if not self._is_running:
            self._is_running = True
            spawn(self._run)
        return answer

    async def _run(self) -> None:
        while self._waiting:
            asked, self._waiting, began_s = self._waiting, [], self._writer.now_s()
            await self._answer(asked)
            await asyncio.sleep(PAUSE_FACTOR * (self._writer.now_s() - began_s))
        self._is_running = False

    async def _answer(self, asked: list[tuple[Key, asyncio.Future[bool]]]) -> None:
        keys = {key for key, _ in asked}
        try:
            senders = {letter.sender async for letter in self._writer.row_store.letters() if letter.sender in keys}
        except Exception as error:
            for _, answer in asked:
                if not answer.done():
                    answer.set_exception(error)
        else:
            for key, answer in asked:
                if not answer.done():
                    answer.set_result(key in senders)
