"""Feed: what the readers of one log share on a node: the items that were pushed lately, and their reads of the store.

    in the store                    │ first                  │ end
    … 38  39  40  41  42  43  44  45│ 46  47  48  49  50  51 │
          ^ reads the store                ^ takes these       ^ waits

A read gives a cursor the *version* that the feed had when the read was asked for. The version grows whenever the store
may have items that were not pushed. A reader at the end waits only while its version is the present one, and takes
pushed items only if it has read the store since their instance of the worker began to push: a restore may lie
in between.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from zmqcluster.cluster.workers.follow.log_pages import Address, Cursor, LogPage
from zmqcluster.cluster.workers.follow.read_queue import ReadQueue
from zmqcluster.otp.durable.rows.collection import PAGE_ROWS

__all__ = ["UNCHECKED", "Feed", "Place", "Waiter"]

UNCHECKED = -1  # the version of a cursor that must read the store next; so is every negative one


class Place(NamedTuple):
    """Readers at the same place get the same page."""

    cursor: Cursor
    version: int


class Waiter:
    """A reader's request for its next page. It outlasts a cancelled read, until the next ``sweep``."""

    __slots__ = ("end", "is_at_end", "is_done", "page", "version", "woken")

    def __init__(self) -> None:
        self.is_done = False
        self.is_at_end = False  # the store has answered, and had no further item
        self.end = 0  # the position of the next item, once ``is_at_end``
        self.page: LogPage | None = None  # None when it is done: the request was dropped
        self.version = UNCHECKED  # of the cursor after the page
        self.woken: asyncio.Future[None] | None = None

    def finish(self, page: LogPage | None, version: int = UNCHECKED) -> None:
        self.is_done, self.page, self.version = True, page, version
        if self.woken is not None and not self.woken.done():
            self.woken.set_result(None)


class Feed:
    """``versions`` counts for all feeds of the node, because a slow reader may outlast its feed."""

    __slots__ = (
        *("_address", "_first", "_is_used", "_reading", "_reads", "_source"),
        *("_trusted_from", "_values", "_version", "_versions", "_waiting"),
    )

    def __init__(self, address: Address, reads: ReadQueue, versions: Iterator[int]) -> None:
        self._address = address
        self._reads = reads
        self._versions = versions
        self._version = self._trusted_from = next(versions)
        self._source: tuple[object, int | None] = (None, None)  # of the pushed items: an instance, and the life
        self._first = 0
        self._values: list[bytes] = []
        self._waiting: dict[Place, list[Waiter]] = {}
        self._reading: dict[Place, None] = {}
        self._is_used = True

    def ask(self, place: Place) -> Waiter:
        """Return the request for the page after ``place``, which may be done already."""
        self._is_used = True
        if place.version < 0:
            place = Place(place.cursor, -self._reads.round)  # it shares no read that has begun before this moment
        waiter = Waiter()
        self._serve(place, [waiter])
        return waiter

    def on_push(self, instance: object, life: int, first: int, values: list[bytes]) -> None:
        """These items are committed. Without values, ``first`` is the end of the log."""
        if (instance, life) != self._source:
            self._source, self._first, self._values = (instance, life), first, []
            self._version = self._trusted_from = next(self._versions)
        elif first != self._first + len(self._values):
            self._first, self._values = first, []
        self._values += values
        self._serve_all()

    def doubt(self, *, is_routine: bool = False) -> None:
        """A push may have been lost: have each reader read the store before it waits any longer."""
        self._version = next(self._versions)
        self._serve_all(is_routine=is_routine)

    def drop_pushed(self) -> None:
        self._first, self._values = self._first + len(self._values), []

    def sweep(self) -> bool:
        """Drop the requests for which nobody waits; return whether the feed has had a reader since the last sweep."""
        waiting, self._waiting = self._waiting, {}
        for place, waiters in waiting.items():
            for waiter in waiters:
                if waiter.woken is None or waiter.woken.done():
                    waiter.finish(None)
                else:
                    self._waiting.setdefault(place, []).append(waiter)
        was_used, self._is_used = self._is_used, False
        return was_used or bool(self._waiting)

    def fail(self, problem: str, detail: str) -> None:
        """End all requests."""
        waiting, self._waiting = self._waiting, {}
        for place, waiters in waiting.items():
            _finish(waiters, LogPage(place.cursor, [], problem=problem, detail=detail), UNCHECKED)

    def _serve_all(self, *, is_routine: bool = False) -> None:
        waiting, self._waiting = self._waiting, {}
        for place, waiters in waiting.items():
            self._serve(place, waiters, is_routine=is_routine)

    def _serve(self, place: Place, waiters: list[Waiter], *, is_routine: bool = False) -> None:
        cursor, version = place
        offset = -1 if cursor.next is None else cursor.next - self._first
        is_pushed_life = cursor.life is not None and cursor.life == self._source[1]
        if is_pushed_life and version >= self._trusted_from and 0 <= offset < len(self._values):
            _finish(waiters, LogPage(cursor, self._values[offset : offset + PAGE_ROWS]), version)
            return
        if (others := self._waiting.setdefault(place, waiters)) is not waiters:
            others += waiters
        if (version != self._version or (is_pushed_life and offset < 0)) and place not in self._reading:
            self._reading[place] = None
            on_read = partial(self._on_read, place, self._version, self._first + len(self._values))
            if version < self._trusted_from:  # a store that has gone back in time may have reached that revision again
                cursor = cursor._replace(idle_revision=None)
            self._reads.ask(self._address, cursor, on_read, is_routine=is_routine)

    def _on_read(self, place: Place, version: int, pushed_end: int, page: LogPage) -> None:
        del self._reading[place]
        version = UNCHECKED if page.has_more else version
        if (waiters := self._waiting.pop(place, None)) is None:
            return
        if page.values or page.problem or page.has_more:
            _finish(waiters, page, version)
            return
        if version >= self._trusted_from and (page.cursor.next or 0) < pushed_end:
            # The store has lost what was pushed before the read, as by a restore: nobody may take it or ask for it.
            self._source, self._first, self._values = (None, None), 0, []
        for waiter in waiters:
            waiter.end = page.cursor.next or 0
            waiter.is_at_end = True
        self._serve(Place(page.cursor, version), waiters)


def _finish(waiters: list[Waiter], page: LogPage, version: int) -> None:
    for waiter in waiters:
        waiter.finish(page, version)
