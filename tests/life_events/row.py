"""A row of the table: one thing that a worker owns."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable
from enum import Enum, auto
from typing import TYPE_CHECKING, ClassVar

import zmqcluster as zc
from tests.life_events.promises import Fate, NotApplicable, Outcome, Promises

if TYPE_CHECKING:
    from tests.life_events.life import Life

log = logging.getLogger(__name__)


class Release(Enum):
    CURRENT = auto()
    LACKING = auto()  # it has neither the handler nor what the handler changes
    CHANGED = auto()  # the handler needs one more argument


class Row(ABC):
    """The worker saves the item "first" at once. When it is due, a handler adds "second" and awaits ``life.work()``."""

    promises: ClassVar[Promises]
    is_retried: ClassVar[bool] = False  # the work is in the store, and is tried until it succeeds
    pins_worker: ClassVar[bool] = False  # while it is pending, the worker neither sleeps nor moves
    is_listed: ClassVar[bool] = False  # its key is in ``start=``
    starts_without_handler: ClassVar[bool] = True  # the release that lacks the handler can load the worker

    def __init__(self, life: Life) -> None:
        self.life = life
        self.kind = type(self).__name__
        self.seen: list[object] = []
        self.limits: list[zc.Limit] = []  # further children of each host

    @abstractmethod
    def define(self, release: Release) -> type[zc.GenServer]:
        """Define the worker's class, as a program does when it is imported. Its call ``read`` returns the items."""

    def define_partner(self) -> type[zc.GenServer] | None:
        """Define the class of ``life.partner``, if the row needs a second worker. It is the same in all releases."""
        return None

    @abstractmethod
    async def begin(self) -> None:
        """Save the first item, and arrange for the second. This and ``observe`` run on the client."""

    async def observe(self) -> object:
        """Return ``Outcome.seen``, when all is over."""
        return self.seen

    def check_afterwards(self) -> None:  # noqa: B027
        """Assert what follows the outcome, if anything does."""

    async def record(self, answer: Awaitable[object]) -> None:
        """Add a result to ``seen``, or the class of the error."""
        try:
            self.seen.append(await answer)
        except TypeError:  # the caller gets an instance of a subclass
            self.seen.append(TypeError)
        except zc.ClusterError as error:
            log.warning("the client gets %r", error)
            self.seen.append(type(error))

    @classmethod
    def promises_for(cls, fate: Fate) -> list[Outcome | NotApplicable]:
        found = [promise for fates, promise in cls.promises.items() if fate in fates]
        if not found and fate is Fate.FORGOTTEN_WITH_MAIL:  # it differs only for a row that receives letters
            return cls.promises_for(Fate.FORGOTTEN)
        return found
