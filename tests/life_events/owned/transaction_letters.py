"""A letter of ``enqueue.using`` takes effect once if its transaction commits: docs/workers/sends.md.

The simulated store cannot join a transaction, so this is the path of SQLite.
"""

from sqlalchemy import NullPool, create_engine
from sqlalchemy.orm import Session

import zmqcluster as zc
from tests.life_events.owned.attributes import Attributes
from tests.life_events.owned.received_letters import ReceivedLetters
from tests.life_events.promises import NOTHING, Fate, Outcome


class TransactionLetters(Attributes):
    is_retried = True
    promises = ReceivedLetters.promises | {Fate.FORGOTTEN_WITH_MAIL: Outcome(NOTHING, 0, NOTHING)}

    def define_partner(self) -> type[zc.GenServer]:
        transact = self.transact

        class Sender(zc.GenServer, durable="senders of TransactionLetters"):  # the client has no store
            has_sent: bool = False

            @zc.call
            def send(self) -> None:
                self.has_sent = True
                zc.spawn(transact)

        return Sender

    async def begin(self) -> None:
        await self.life.partner.send()

    async def transact(self) -> None:
        with Session(create_engine("sqlite://", poolclass=NullPool)) as session:
            add = self.life.worker.add.enqueue.using(session)
            add("rolled back")
            session.rollback()
            add("first")
            add.after(self.life.left_s)("second")
            session.commit()
