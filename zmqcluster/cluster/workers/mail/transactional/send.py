"""One call of ``enqueue.using(connection)``. The connection is used only by the caller's thread or task."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from zmqcluster.cluster.workers.mail.transactional.node_lookup import is_on_node, lazy_node, running_loop
from zmqcluster.cluster.workers.mail.transactional.outbox import current_outbox
from zmqcluster.cluster.workers.mail.transactional.pending_letter import PendingLetter
from zmqcluster.cluster.workers.mail.transactional.transaction import AsyncTransaction, SyncTransaction
from zmqcluster.errors import CallTimeout
from zmqcluster.otp.durable.letters.body import Body
from zmqcluster.stores.mail_insert import MailLocation
from zmqcluster.stores.store import Key

__all__ = ["Send"]

NOT_SENT = "enqueue.using() has sent nothing: this process cannot reach its store, or the loop of its node is blocked."


@dataclass(frozen=True, slots=True, repr=False)
class Send:
    """``timeout_s`` bounds the wait for the node. The INSERT has the timeouts of its connection."""

    to: Key
    new_body: Callable[[], Body]
    delay_s: float
    timeout_s: float | None

    def run(self, transaction: SyncTransaction) -> None:
        transaction.begin()
        pending = self._ask_node()
        if pending.table is None:
            pending.send_after(transaction)
            return
        with pending.inserting(pending.table, transaction) as insert:
            pending.on_executed(transaction, transaction.execute(insert))

    async def arun(self, transaction: AsyncTransaction) -> None:
        pending = await self._await_node()
        await transaction.begin()
        if pending.table is None:
            pending.send_after(transaction)
            return
        with pending.inserting(pending.table, transaction) as insert:
            pending.on_executed(transaction, await transaction.execute(insert))

    def _ask_node(self) -> PendingLetter:
        loop = running_loop(self.to.kind) or lazy_node(self.to.kind)._loop()
        with self._as_call_timeout():
            if is_on_node():
                return self._pending(current_outbox().table_now(self.timeout_s))
            answer = asyncio.run_coroutine_threadsafe(self._prepare(), loop)
            try:
                return answer.result(self.timeout_s)
            finally:
                answer.cancel()

    async def _await_node(self) -> PendingLetter:
        loop = running_loop(self.to.kind) or await lazy_node(self.to.kind)._loop_soon()
        with self._as_call_timeout():
            async with asyncio.timeout(self.timeout_s):
                if is_on_node():
                    return await self._prepare()
                return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._prepare(), loop))

    @contextmanager
    def _as_call_timeout(self) -> Iterator[None]:
        try:
            yield
        except TimeoutError:
            error = CallTimeout(f"the inbox of {self.to.kind} {self.to.name!r}", self.timeout_s or 0.0)
            error.add_note(NOT_SENT)
            raise error from None

    # --- on the node

    async def _prepare(self) -> PendingLetter:
        return self._pending(await current_outbox().table())

    def _pending(self, table: MailLocation | None) -> PendingLetter:
        outbox = current_outbox()
        return PendingLetter(outbox, table, outbox.new_letter(self.to, self.new_body(), self.delay_s))
