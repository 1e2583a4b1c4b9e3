"""Outbox: the part of ``enqueue.using`` that runs on the node. It makes letters, and announces the committed ones.

Letters may commit in any order, because a receiver reads its inbox from the first id each time.
A hint starts its worker, whose ``init`` may have effects. So there is none before a letter is known to be committed.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from zmqcluster.cluster.workers.mail.enqueuer import KIND, SENDER_KIND
from zmqcluster.cluster.workers.waker import waker_of
from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError, ConfigError
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.letters.body import Body
from zmqcluster.otp.durable.letters.posting import new_letter
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.mail_insert import MailLocation
from zmqcluster.stores.row_store import InboxRange, Letter
from zmqcluster.stores.store import Key

__all__ = ["Outbox", "current_outbox"]

log = logging.getLogger("zmqcluster.durable")

Find = Callable[[], Coroutine[Any, Any, MailLocation]]
OUTBOX: NodeKey[Outbox] = NodeKey("workers.outbox")
POLLED_MAX = 1_000  # letters; further ones are left to the scan
POLL_PAUSES_S = (0.001, 0.002, 0.005, 0.02, 0.05, 0.2, 0.5, 1.0)
NO_STORE = "enqueue.using() needs the store of the nodes: set store= or ZMQCLUSTER_STORE here too. Nothing was sent"
WEAKER = (
    "%r cannot join your transaction, so enqueue.using() sends after the commit. A process that is killed between the "
    "two loses the message. In production, keep the store in the PostgreSQL database of your tables"
)


def current_outbox() -> Outbox:
    """Raises ConfigError if the node's store has no mail."""
    node_local = current_scheduler().node_local
    return node_local.get(OUTBOX) or node_local.setdefault(OUTBOX, Outbox())


class Outbox:
    def __init__(self) -> None:
        if node().store is None:
            raise ConfigError(NO_STORE)
        self._scheduler, self._writer = current_scheduler(), current_writer()
        self.store = self._writer.store
        if not self._writer.stages.may_have_rows:
            raise ConfigError(f"{self.store!r} cannot hold messages to workers: use SQLite or PostgreSQL")
        self._find: Find | None = getattr(self.store, "locate_mail", None)
        self._table: MailLocation | None = None
        self._finding: asyncio.Future[MailLocation | Exception] | None = None
        self._life = secrets.randbits(63)  # forked nodes may have the same name
        self._clock = [0, 0]
        self._polled_count = 0
        if self._find is None and not self._scheduler.virtual:
            log.warning(WEAKER, self.store)

    async def table(self) -> MailLocation | None:
        """Return None unless the store is PostgreSQL. The caller may hold the lock of SQLite, so that is not read."""
        if self._find is None or self._table is not None:
            return self._table
        if self._finding is None or self._finding.done():
            self._finding = self._scheduler.loop.create_future()
            self._scheduler.spawn(self._look_up(self._find, self._finding))
        found = await asyncio.shield(self._finding)
        if isinstance(found, Exception):
            raise found
        return found

    async def _look_up(self, find: Find, found: asyncio.Future[MailLocation | Exception]) -> None:
        """It outlasts its callers, whose transactions may hold all connections of a pooler."""
        try:
            await self._writer.read(Key(KIND, ""))  # before a load, it compares its store with those of its peers
            self._table = await find()
            found.set_result(self._table)
        except Exception as error:
            found.set_result(error)

    def table_now(self, timeout_s: float | None) -> MailLocation | None:
        """As ``table``, for a caller that uses a blocking driver on the node's loop."""
        if self._find is not None and self._table is None:
            with ThreadPoolExecutor(1, "zmqcluster-store") as thread:
                self._table = thread.submit(asyncio.run, asyncio.wait_for(self._find(), timeout_s)).result()
        return self._table

    def forget_table(self) -> None:
        """The store may have been replaced or moved."""
        self._table = None

    def new_letter(self, to: Key, body: Body, delay_s: float) -> Letter:
        """Raises ConfigError and InboxFull."""
        self._writer.check_stores()
        waker_of(to.kind).inboxes.admit(to.name)
        clock, sender = self._writer.clock, Key(SENDER_KIND, self._scheduler.node)
        due_ms = clock.unix_ms_after(delay_s) if delay_s else 0
        return new_letter(sender, self._life, self._clock, to, body, clock.unix_ms(), due_ms)

    def call_soon(self, method: Callable[..., None], *arguments: object) -> None:
        """Call a method from any thread, unless the node has stopped."""

        def call() -> None:
            if self._scheduler.process_count and not self._scheduler.has_left:
                method(*arguments)

        with suppress(RuntimeError):  # the loop is closed
            self._scheduler.loop.call_soon_threadsafe(call, context=self._scheduler.context)

    def hint(self, letter: Letter) -> None:
        waker = waker_of(letter.to.kind)
        waker.sent_count += 1
        waker.hint(letter.to.name, letter.due_ms or 0)

    def poll(self, letter: Letter) -> None:
        """Hint when the letter appears in the store: its library has no hook."""
        if self._polled_count < POLLED_MAX:
            self._polled_count += 1
            self._scheduler.spawn(self._poll(letter))

    async def _poll(self, letter: Letter) -> None:
        wanted = InboxRange(letter.to, letter.due_ms or 0, 1, after=letter.id[:-1])
        try:
            for pause_s in POLL_PAUSES_S:
                await asyncio.sleep(pause_s)
                page = await self._writer.queries.ask(self._writer.row_store.read_mail, wanted)
                if page.items and page.items[0].id == letter.id:
                    self.hint(letter)
                    return
        except (ClusterError, OSError):
            return  # the state writer has logged it
        finally:
            self._polled_count -= 1
