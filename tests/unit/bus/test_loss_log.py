"""The log of gaps blames only what can have caused them."""

import asyncio

import pytest

from zmqcluster.bus.failure_log import LossLog
from zmqcluster.core import Gap


@pytest.mark.parametrize(
    ("queue", "publisher", "blamed"),
    [
        ("workers", None, "another consumer of the queue group 'workers'"),
        ("workers", "feed@host", "a consumer of 'workers' was lost with messages from feed@host"),
        (None, "feed@host", "feed@host could not send them again"),
        (None, None, "a publisher could not send them again"),
    ],
)
def test_gap_of_a_queue_group_names_a_consumer(queue, publisher, blamed, caplog):
    async def main():
        LossLog("shop", asyncio.get_running_loop()).add_gap("orders", Gap(0, "lost", publisher), queue=queue, advice="")

    asyncio.run(main())
    assert blamed in caplog.text
