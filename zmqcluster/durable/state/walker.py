"""Walks over the stored states of a kind in the background, slowly enough that commits are not held up.

A *walk* reads a page, visits it, pauses, and reads the next. The sweep of rows, the backfill of deadlines and the
backfill of indexes are walks. Each of them decides for itself which node walks, when, and where a walk resumes.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

from zmqcluster.stores.row_store import Page

SLOW_PAGE_S = 2.0  # a page that takes longer makes the next one smaller
GROWTH = 4  # the factor by which pages grow and shrink


@dataclass(frozen=True)
class WalkPace:
    """How fast a walk goes.

    Attributes:
        page_count: the most items in a page.
        pause_s: the pause after a page.
        page_count_min: if it is set, pages begin with this size. They grow while they are quick, and shrink otherwise.
        pause_share: if it is set, the pause is this share of the time that the page has taken, up to ``pause_s``.
    """

    page_count: int
    pause_s: float
    page_count_min: int | None = None
    pause_share: float | None = None


async def walk[T](
    read_page: Callable[[int], Awaitable[Page[T]]], visit: Callable[[Page[T]], Awaitable[None]], pace: WalkPace
) -> None:
    """Visit all pages that are not empty. An exception of ``read_page`` or ``visit`` ends the walk, and is raised.

    Args:
        read_page: returns the next page, with at most the given number of items.
    """
    now_s = asyncio.get_running_loop().time
    count_min = min(pace.page_count_min or pace.page_count, pace.page_count)
    count = count_min
    while True:
        began_s = now_s()
        page = await read_page(count)
        if page.items:
            await visit(page)
        if not page.may_have_more:
            return
        took_s = now_s() - began_s
        count = count * GROWTH if took_s < SLOW_PAGE_S else count // GROWTH
        count = min(max(count, count_min), pace.page_count)
        if pace.pause_share is None:
            await asyncio.sleep(pace.pause_s)
        else:
            await asyncio.sleep(min(took_s * pace.pause_share, pace.pause_s))


def pages_of[T](listing: AsyncIterator[T]) -> Callable[[int], Awaitable[Page[T]]]:
    """Return a ``read_page`` that takes its items from a listing of the store, such as ``Store.states``."""

    async def read_page(count: int) -> Page[T]:
        items = []
        async for item in listing:
            items.append(item)
            if len(items) == count:
                break  # the listing stays open, and continues with the next page
        return Page(items, may_have_more=bool(items))

    return read_page
