"""Isolation of a test with ``node``: its waits under a replaced clock, and the private names that it relies on."""

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from importlib import metadata
from typing import Any
from unittest import mock

import anyio.from_thread
import anyio.to_thread
import freezegun
import pytest
import time_machine

import zmqcluster as zc
from zmqcluster.runtime.lazy_nodes import CURRENT

TIMEOUT_S = 0.02
CLOCKS = {
    "freezegun": lambda: freezegun.freeze_time("2020-01-01"),
    "time-machine": lambda: time_machine.travel(0, tick=False),
    "mock": lambda: mock.patch("time.monotonic", return_value=0.0),
}


@pytest.fixture
def background(node: zc.Node) -> Iterator[zc.Background]:
    """An application on the test's node, whose loop therefore runs during the waits of the test."""
    with zc.Background() as started:
        started.run(zc.node)
        yield started


@pytest.mark.parametrize("has_application", [False, True])
@pytest.mark.parametrize("clock", CLOCKS.values(), ids=CLOCKS)
def test_clock_is_frozen_then_timed_waits_expire(
    request: pytest.FixtureRequest, node: zc.Node, clock: Callable[[], Any], has_application: bool
) -> None:
    if has_application:
        request.getfixturevalue("background")
    is_over = threading.Event()
    thread = threading.Thread(target=is_over.wait, daemon=True)
    thread.start()

    with clock():
        assert not is_over.wait(TIMEOUT_S)
        thread.join(TIMEOUT_S)
        assert thread.is_alive()
        with pytest.raises(TimeoutError):
            Future().result(TIMEOUT_S)

    is_over.set()
    thread.join()


def test_frozen_clock_jumps_then_a_timed_wait_does_not_expire(background: zc.Background) -> None:
    result: Future[str] = Future()
    with freezegun.freeze_time("2020-01-01") as clock:
        loop = background.run(asyncio.get_running_loop)
        loop.call_later(TIMEOUT_S, clock.tick, 3600)
        loop.call_later(TIMEOUT_S * 2, result.set_result, "done")
        assert result.result(60) == "done"


async def test_sleep_is_mocked_then_virtual_time_still_waits_for_a_thread(node: zc.Node) -> None:
    loop = asyncio.get_running_loop()
    virtual_start_s, real_start_s = loop.time(), time.monotonic()
    with mock.patch("time.sleep") as sleep:
        await anyio.to_thread.run_sync(threading.Event().wait, TIMEOUT_S)
    assert loop.time() - virtual_start_s <= time.monotonic() - real_start_s + TIMEOUT_S
    sleep.assert_not_called()


def test_idle_thread_of_anyio_then_time_is_virtual_whatever_its_name(node: zc.Node) -> None:
    """In real time the sleep would exceed the time limit of the test."""

    def rename() -> None:
        threading.current_thread().name = "renamed"

    async def route() -> str:
        await anyio.to_thread.run_sync(rename)
        loop = asyncio.get_running_loop()
        await asyncio.sleep(300)
        return type(loop).__name__

    with anyio.from_thread.start_blocking_portal() as portal:
        assert portal.call(route) == "VirtualLoop"


def test_variable_is_restored_by_a_patch_then_it_is_not_the_tests(node: zc.Node) -> None:
    def load_dotenv() -> None:
        exec(compile("os.environ['ZMQCLUSTER_LABELS'] = 'real'", "application.py", "exec"), {"os": os})

    with mock.patch.dict(os.environ):
        load_dotenv()
        with pytest.MonkeyPatch.context() as patches:
            patches.setenv("ZMQCLUSTER_LABELS", "first")
            assert CURRENT[-1].settings()["ZMQCLUSTER_LABELS"] == "first"
        with mock.patch.dict(os.environ, ZMQCLUSTER_LABELS="second"):
            assert CURRENT[-1].settings()["ZMQCLUSTER_LABELS"] == "second"
        assert "ZMQCLUSTER_LABELS" not in CURRENT[-1].settings()


def test_private_name_of_mock_is_gone_then_the_error_names_python(
    node: zc.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(mock.patch.dict, "_patch_dict")
    with pytest.raises(zc.ConfigError, match=f"_patch_dict, which is different in Python {sys.version.split()[0]}"):
        os.putenv("ZMQCLUSTER_LABELS", "")
    os.unsetenv("ZMQCLUSTER_LABELS")


def test_private_name_of_a_condition_is_gone_then_the_error_names_python(node: zc.Node) -> None:
    condition = threading.Condition()
    del condition._waiters
    with condition, pytest.raises(zc.ConfigError, match="_waiters, which is different in Python"):
        condition.wait(0)


def test_private_name_of_anyio_is_gone_then_the_error_names_its_version(
    node: zc.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def gone(portal: object) -> None:
        raise AttributeError

    renamed = property(gone, lambda portal, value: None)
    monkeypatch.setattr(anyio.from_thread.BlockingPortal, "_event_loop_thread_id", renamed, raising=False)
    expected = f"_event_loop_thread_id, which is different in anyio {metadata.version('anyio')}"
    with pytest.raises(zc.ConfigError, match=expected), anyio.from_thread.start_blocking_portal():
        pass
