"""LightTimeout does what ``asyncio.timeout`` does."""

import asyncio

import pytest

from zmqcluster.otp.durable.jobs.light_timeout import LightTimeout


@pytest.mark.parametrize("timeout", [asyncio.timeout, lambda time_s: LightTimeout(asyncio.get_running_loop(), time_s)])
@pytest.mark.parametrize(
    ("takes_s", "cancel_s", "expected"),
    [(1, 99, ("done", 0)), (9, 99, ("late", 0)), (9, 2, ("cancelled", 1)), (9, 5, ("cancelled", 1))],
)
async def test_only_its_own_cancellation_is_a_timeout(node, timeout, takes_s, cancel_s, expected):
    async def wait():
        try:
            async with timeout(5):
                await asyncio.sleep(takes_s)
            await asyncio.sleep(10)
        except TimeoutError:
            return "late"
        except asyncio.CancelledError:
            return "cancelled"
        return "done"

    task = asyncio.create_task(wait())
    asyncio.get_running_loop().call_later(cancel_s, task.cancel)
    assert (await task, task.cancelling()) == expected
