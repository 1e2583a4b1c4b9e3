"""RepairLetters: the letters of one command. It commits them as a node's Enqueuer does."""

import secrets
from typing import Any

from zmqcluster.core import encode
from zmqcluster.durable.jobs.unstarted import REPAIR
from zmqcluster.durable.mail.enqueuer import EXPIRY_MS, KIND
from zmqcluster.durable.mail.letter import new_body, new_letter
from zmqcluster.stores.row_store import Letter, RowChange, RowStore, RowWrites
from zmqcluster.stores.sql_rows import now_ms
from zmqcluster.stores.store import Change, Key

POLL_S = 0.5
WAIT_S = 20.0  # the nodes look for letters every 5 s


class RepairLetters:
    """Each command is a sender of its own, so a letter that cannot be handled holds back no later command."""

    def __init__(self, store: RowStore, kind: str) -> None:
        self._store, self._kind = store, kind
        self._life, self._clock, self._number = secrets.randbits(63), [0, 0], 0
        self._sender = Key("zc.command", f"jobs {self._life:x}")
        self._row = Change(Key(KIND, self._sender.name), self._sender.name, 0, 1, None)

    def make(self, to: Key, command: str, job_id: str, keywords: dict[str, Any]) -> Letter:
        return self.make_call(to, REPAIR, (command, job_id), keywords)

    def make_call(self, to: Key, method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Letter:
        body = new_body(method, arguments, keywords)
        return new_letter(self._sender, self._life, self._clock, to, body, now_ms())

    async def commit(self, letters: list[Letter]) -> None:
        """After an OSError they may be committed."""
        self._number += 1
        row = self._row._replace(state=encode({}), wake_ms=now_ms() + EXPIRY_MS)
        if not (await self._store.save([RowChange.of(row, RowWrites(self._number, 1, sent=letters))]))[0]:
            raise OSError(f"{self._store!r} has refused the commit, as after the restore of a backup")

    async def stored(self) -> dict[bytes, Letter]:
        """Return those that no worker has consumed, by id."""
        return {each.id: each async for each in self._store.letters(self._kind) if each.sender == self._sender}

    async def close(self) -> None:
        """Delete the sender's row. If the command ends before that, the row expires."""
        if self._number:
            await self._store.save([self._row])
