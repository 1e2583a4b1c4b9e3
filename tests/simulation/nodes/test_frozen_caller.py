"""Long replies to a caller that does not read are kept until it resumes, or until the failure detector gives it up."""

import asyncio
import sys
from dataclasses import replace

import pytest

import zmqcluster as zc
from zmqcluster.support.constants import REPLIES_BYTES_MAX
from zmqcluster.testing import Simulation

REPORT = bytes(2**20)
CALLS_COUNT = 300
TIMING = replace(zc.Timing.lan(), hung_ms=5_000)


class Archive(zc.GenServer):
    async def handle_call(self, request, caller):
        await asyncio.sleep(0.001)
        return REPORT


@pytest.mark.usefixtures("quiet")
def test_replies_are_freed_when_the_caller_counts_as_hung_and_its_calls_fail():
    errors = []

    async def fetch():
        with pytest.raises(zc.NoConnectionError) as raised:
            await zc.call(archive, "report", timeout_s=None)
        errors.append(raised.value)

    def kept_count():
        return sys.getrefcount(REPORT) - references_count

    with Simulation(1, ["a", "b"], timing=TIMING) as cluster:
        cluster.start("a")
        cluster.start("b")
        cluster.run_ms(1_000)
        archive = cluster.run_on("a", Archive.start)
        references_count = sys.getrefcount(REPORT)
        for _ in range(CALLS_COUNT):
            cluster.spawn("b", fetch)
        cluster.run_ms(1)
        cluster.block("b")
        cluster.run_ms(TIMING.hung_ms - 1_000)
        assert REPLIES_BYTES_MAX // len(REPORT) < kept_count() <= CALLS_COUNT
        cluster.run_ms(3_000)
        assert kept_count() == 0
        cluster.resume("b")
        cluster.eventually(lambda: len(errors) == CALLS_COUNT, 5_000)
