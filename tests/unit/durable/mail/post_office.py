"""Accounts that send letters, and the least that delivers them: it starts a receiver, and sends it a hint."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, ClassVar

import zmqcluster as zc
from zmqcluster.durable.mail.inbox import MailHint, Undelivered
from zmqcluster.durable.mail.letter import Description, body_of, describe, post
from zmqcluster.durable.state.state_format import decode_state
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key

KIND = "accounts with mail"
SCAN_S = 5.0


class Account(zc.GenServer, durable=KIND):
    """``behaviour`` is what ``credit`` does for a note, after its change; ``runs`` are the notes that it was given."""

    max_delivery_attempts = 4
    behaviour: ClassVar[dict[Any, Any]] = {}
    runs: ClassVar[list[Any]] = []

    notes: list[Any] = []
    returned: list[Any] = []

    @zc.call
    def send(self, to: str, method: str, *notes: Any, **options: Any) -> None:
        for note in notes:
            post(self._saved, Key(KIND, to), method, (note,), {}, **options)

    @zc.call(raises=LookupError)
    def credit(self, note: Any) -> Any:
        self.runs.append(note)
        self.notes.append(note)
        return self.behaviour.get(note, lambda _: None)(self)

    @zc.cast
    def tell(self, note: Any) -> Any:
        return Account.credit.function(self, note)

    @zc.call(raises=LookupError)
    def refuse(self, note: Any) -> None:
        raise KeyError(note)

    @zc.call
    def takes_nothing(self) -> None:
        self.notes.append("nothing")

    def handle_undelivered(self, undelivered: Undelivered) -> Any:
        self.returned.append((undelivered.receiver, *undelivered.arguments, repr(undelivered.error)))
        return self.behaviour.get("undelivered", lambda _: None)(self)


class PostOffice:
    """The waker of the node under test, with a scan. While ``is_open`` is false, hints are lost."""

    def __init__(self, store: MemoryStore) -> None:
        self.store = store
        self.cls: Any = Account
        self.is_open = True
        self.supervised: set[str] = set()  # names that only their supervisor starts
        self.parked_count = 0
        self._timers: list[zc.Ref] = []
        self._pid = zc.spawn(self._run)
        current_writer().subscribe_to_mail(self._on_mail)

    def _on_mail(self, changes: list[Any]) -> None:
        for letter in (letter for change in changes for letter in change.rows.sent):
            if letter.due_ms is None:
                self.parked_count += 1
            elif not body_of(letter).is_running:
                due_ms = letter.due_ms or body_of(letter).retry_ms
                self._after(max(0, due_ms - wall_clock().unix_ms()) / 1000, letter.to.name)

    def _after(self, delay_s: float, name: str | None) -> None:
        self._timers.append(zc.send_after(delay_s, self._pid, name))

    async def _run(self) -> None:
        self._after(SCAN_S, None)
        while True:
            names = [await zc.receive()]
            if names == [None]:
                self._after(SCAN_S, None)
                due = self.store.mail_table.inboxes(self.cls._durable.kind, wall_clock().unix_ms())
                names = [name for name, _ in due]
            for name in names if self.is_open else ():
                if (pid := (await self.open(name)).whereis()) is not None:
                    zc.send(pid, MailHint())

    async def open(self, name: str) -> Any:
        if name not in self.supervised and zc.whereis(name) is None:
            with suppress(zc.AlreadyStarted):
                await self.cls.start(name=name)
        return self.cls.at(name)

    async def send(self, sender: str, to: str, method: str, *notes: Any, **options: Any) -> None:
        await (await self.open(sender)).send(to, method, *notes, **options)

    def saved(self, name: str, field: str = "notes") -> Any:
        state = self.store.rows.get(Key(self.cls._durable.kind, name), ("", (0, 0, None)))[1][2]
        return [] if state is None else decode_state(state).get(field)

    def letters(self) -> list[Description]:
        return [describe(letter) for letter in self.store.mail_table.letters()]

    async def drain(self, within_s: float = 600) -> None:
        """Wait until all letters are consumed or parked."""
        async with asyncio.timeout(within_s):
            while any(letter.due_ms is not None for letter in self.store.mail_table.letters()):
                await self.store.next_commit()
        await asyncio.sleep(0.1)

    def close(self) -> None:
        zc.exit(self._pid, zc.Kill())
        for timer in self._timers:
            zc.cancel_timer(timer)
