"""Interface of the adapters for database libraries.

An *adapter* wraps the connection that a user passes to ``enqueue.using``. It inserts a stored message (a *letter*) in
the transaction of that connection, and calls back after the commit if the library allows that.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any

from zmqcluster.stores.mail_insert import InsertStatement


class Transaction:
    """The current transaction of a user's connection; with autocommit, its next statement."""

    is_postgres = True  # valid after ``begin``

    def on_commit(self, callback: Callable[[], None]) -> bool:
        """Call back when what has been written so far is committed. Return False if the library cannot tell."""
        return False


class SyncTransaction(Transaction, ABC):
    def begin(self) -> None:
        """Connect, if the library does that lazily."""

    @abstractmethod
    def execute(self, insert: InsertStatement) -> bool:
        """Return whether the letter was written. Raises the errors of the library."""


class AsyncTransaction(Transaction, ABC):
    def expect(self, sending: Coroutine[Any, Any, None]) -> None:
        """Refuse to commit before ``sending`` has ended, if the library has a hook for that."""

    async def begin(self) -> None:
        """As in ``SyncTransaction``."""

    @abstractmethod
    async def execute(self, insert: InsertStatement) -> bool:
        """As in ``SyncTransaction``."""
