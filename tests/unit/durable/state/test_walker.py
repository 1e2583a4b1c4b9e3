"""A walk visits each item once, in pages whose size and pauses follow its pace."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from zmqcluster.durable.state.walker import WalkPace, pages_of, walk
from zmqcluster.stores.row_store import Page

pytestmark = pytest.mark.usefixtures("store")  # for a node with virtual time


async def walked(items_count: int, pace: WalkPace, visit_s: list[float]) -> list[tuple[float, int]]:
    """Return when each visit began, and the size of its page. The visits take ``visit_s``, and then no time."""
    now_s = asyncio.get_running_loop().time
    began_s = now_s()
    visits, seen = [], []

    async def listing() -> AsyncIterator[int]:
        for item in range(items_count):
            yield item

    async def visit(page: Page[int]) -> None:
        visits.append((round(now_s() - began_s, 1), len(page.items)))
        seen.extend(page.items)
        await asyncio.sleep(visit_s.pop(0) if visit_s else 0)

    await walk(pages_of(listing()), visit, pace)
    assert seen == list(range(items_count))
    return visits


async def test_fixed_pace_pauses_after_each_page() -> None:
    assert await walked(5, WalkPace(2, 0.5), []) == [(0, 2), (0.5, 2), (1, 1)]
    assert await walked(0, WalkPace(2, 0.5), []) == []


async def test_pages_grow_while_they_are_quick_and_shrink_after_a_slow_one() -> None:
    pace = WalkPace(20, 1.0, page_count_min=2, pause_share=0.5)
    assert await walked(40, pace, [1, 0, 3]) == [(0, 2), (1.5, 8), (1.5, 20), (5.5, 5), (5.5, 5)]
