"""``bus.watch_programs`` and ``bus.subscribers`` on one node: their functions, names and errors."""

import asyncio
import logging
import threading
from random import Random

import pytest

import zmqcluster as zc
from zmqcluster.bus.handlers.program_watch import CHANGES_MAX, Changes
from zmqcluster.network.node_identity import program_name


async def test_the_buses_of_a_test_are_programs_with_their_own_names(node):
    calls = []

    async def changed(name, is_running):
        calls.append((name, is_running, await controller.subscribers("commands")))

    async with zc.AsyncBus("lab", name="controller") as controller:
        handler = await controller.watch_programs(changed)
        async with zc.AsyncBus("lab", name="driver@10.0.0.5") as driver, driver.subscribe("commands"):
            await asyncio.sleep(1)
            assert await controller.subscribers("commands") == ["driver"]
        await handler.stop()
        async with zc.AsyncBus("lab", name="late"):
            await asyncio.sleep(1)
    assert [call[:2] for call in calls] == [("controller", True), ("driver", True), ("driver", False)]
    assert calls[-1][2] == []


def test_a_plain_function_runs_in_a_thread_and_survives_its_exceptions(node, caplog):
    threads = []

    def changed(name, is_running):
        threads.append(threading.current_thread())
        raise ValueError(f"{name} {is_running}")

    with zc.Bus("lab", name="controller") as bus:
        bus.watch_programs(changed)
        with zc.Bus("lab", name="driver"):
            pass
    failures = [str(each.exc_info[1]) for each in caplog.records if each.levelno == logging.ERROR]
    assert failures == ["controller True", "driver True", "driver False"]
    assert threading.current_thread() not in threads


async def test_a_function_that_stops_its_watch_is_not_called_again(node):
    calls = []

    async def changed(name, is_running):
        calls.append(name)
        await asyncio.sleep(1)
        await handler.stop()

    async with zc.AsyncBus("lab", name="a") as bus, zc.AsyncBus("lab", name="b"):
        handler = await bus.watch_programs(changed)
        await asyncio.sleep(5)
    assert calls == ["a"]


async def test_a_function_that_hangs_is_cut_off_at_the_deadline_of_the_close(node, caplog):
    ends = []

    async def changed(name, is_running):
        try:
            await zc.forever()
        finally:
            ends.append(name)

    async with zc.AsyncBus("lab", name="a", shutdown_s=2) as bus:
        await bus.watch_programs(changed)
    await asyncio.sleep(0.1)
    assert ends == ["a"]
    assert "the function of watch_programs is cut off" in caplog.text


async def test_the_close_ends_a_wait_for_subscribers(node):
    async with zc.AsyncBus("lab") as bus:
        waiting = asyncio.create_task(bus.subscribers("jobs", min_count=1, timeout_s=None))
        await asyncio.sleep(60)
    with pytest.raises(zc.UsageError, match="closed"):
        await waiting


def test_changes_are_bounded_and_end_in_the_present_state():
    random = Random(1)
    changes = Changes()
    changes.update({"driver"})
    told = {changes.waiting.popleft().name}
    running = set()
    for number in range(3 * CHANGES_MAX):
        running = {f"script {number}", *random.sample(["driver", "camera", "panel"], 2)}
        changes.update(running)
        assert len(changes.waiting) <= CHANGES_MAX + 10
    assert ("driver", False) in changes.waiting
    for name, is_running in changes.waiting:
        assert (name in told) != is_running
        told ^= {name}
    assert told == running


@pytest.mark.parametrize(
    ("node_name", "expected"),
    [
        ("camera@10.0.0.5:7101", "camera"),
        ("my-client-client-12-0a1b2c@127.0.0.1", "my-client"),
        ("client-12-0a1b2c@127.0.0.1", "client-12-0a1b2c@127.0.0.1"),
    ],
)
def test_the_name_of_a_program(node_name, expected):
    assert program_name(node_name) == expected


def test_wrong_arguments_say_what_is_expected():
    bus = zc.Bus("lab")
    with pytest.raises(zc.ConfigError, match="not a pattern"):
        bus.subscribers("jobs.*")
    with pytest.raises(zc.ConfigError, match="min_count"):
        bus.subscribers("jobs", min_count=-1)
    with pytest.raises(zc.ConfigError, match="timeout_s"):
        bus.subscribers("jobs", timeout_s="1")
    with pytest.raises(zc.ConfigError, match=r"\(name, is_running\)"):
        bus.watch_programs(lambda name: None)


async def test_a_missing_or_surplus_await_says_what_to_write(node):
    async with zc.AsyncBus("lab") as bus:
        with pytest.raises(zc.UsageError, match=r"await bus\.watch_programs"):
            bus.watch_programs(print)
        with pytest.raises(zc.UsageError, match=r"await bus\.subscribers"):
            if bus.subscribers("jobs"):
                pytest.fail("a coroutine was taken for its result")
    with pytest.raises(zc.UsageError, match="without await"):
        await zc.Bus("lab").subscribers("jobs")
    with pytest.raises(zc.UsageError, match="without await"):
        await zc.Bus("lab").watch_programs(print)
