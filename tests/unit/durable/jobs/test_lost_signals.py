"""A signal that has had no effect is logged, unless its sender was told."""

import asyncio

import pytest

import zmqcluster as zc
from tests.unit.durable.jobs import test_commands as base
from tests.unit.durable.jobs.test_commands import CODE, begin

code, desk = base.code, base.desk


def lost(caplog):
    assert "4242 4242" not in caplog.text
    return [each for each in caplog.messages if "The signal is lost" in each]


@pytest.mark.parametrize("is_in_handler", [False, True])
async def test_only_a_false_that_is_dropped_is_logged(desk, caplog, is_in_handler):
    def handler(own):
        own.approve.signal("yes")
        _ = own.approve.signal("yes")
        own.approve.signal("yes", "4242 4242")

    await begin(desk)
    if is_in_handler:
        CODE.handler = handler
        await desk.run()
    else:
        await desk.approve.signal("yes")
        _ = await desk.approve.signal("yes")
        await desk.approve.signal.once("event")(name="yes", value="4242 4242")
    (line,) = lost(caplog)
    assert "approve.signal('yes') has returned False" in line and "'a'" in line


@pytest.mark.parametrize("pause", [lambda: asyncio.sleep(100), lambda: zc.sleep("pause", 100)])
@pytest.mark.parametrize("end", ["has ended", "was cancelled", "has failed"])
async def test_a_taken_signal_that_is_never_received_is_logged(desk, caplog, end, pause):
    async def job(_):
        await zc.wait("received")
        await pause()
        assert end != "has failed"

    CODE.job = job
    job_id = await desk.other.start()
    assert await desk.other.signal("received") and await desk.other.signal("paid", "4242 4242")
    await asyncio.sleep(10)
    if end == "was cancelled":
        await desk.other.cancel()
    await asyncio.sleep(100)
    (line,) = lost(caplog)
    assert f"({job_id}) had taken the signal 'paid', but {end}" in line


@pytest.mark.parametrize("timeout_s", [50, None])
@pytest.mark.parametrize("commits_count", [0, 1])
async def test_a_cancel_that_overtakes_a_signal_is_logged_if_committed(desk, caplog, timeout_s, commits_count):
    await begin(desk, timeout_s)
    CODE.handler = lambda own: [own.approve.signal("yes"), bool(own.approve.cancel()), 1 / commits_count]
    await asyncio.gather(desk.run(), asyncio.sleep(1), return_exceptions=True)
    assert len(lost(caplog)) == commits_count
