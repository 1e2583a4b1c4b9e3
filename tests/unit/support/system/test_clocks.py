"""The clocks of Python and of the core agree, and are the right ones on macOS."""

import asyncio
import runpy
import time
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.node_process import free_name
from zmqcluster.core import current_scheduler
from zmqcluster.support.system import clocks


def test_real_monotonic_clock_is_that_of_python() -> None:
    assert time.monotonic() - 1e-6 <= clocks.real_monotonic_s() <= time.monotonic() + 1e-6


def test_core_reads_the_same_lease_clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))

    async def read() -> list[int]:
        async with zc.running(name=free_name("clocks"), cookie="of the clocks only"):
            return [clocks.lease_clock_ms(), current_scheduler().lease_clock_ms(), clocks.lease_clock_ms()]

    times_ms = asyncio.run(read())
    assert times_ms == sorted(times_ms)


def test_on_macos_only_the_lease_clock_counts_a_sleep(monkeypatch: pytest.MonkeyPatch) -> None:
    """The host has been awake for 100 s, and asleep for 60 s."""
    numbers = {"CLOCK_MONOTONIC_RAW": 4, "CLOCK_MONOTONIC": 6, "CLOCK_UPTIME_RAW": 8}
    times_s = {4: 160, 6: 161, 8: 100}
    for name, number in numbers.items():
        monkeypatch.setattr(time, name, number, raising=False)
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)
    monkeypatch.setattr(time, "clock_gettime", times_s.__getitem__)
    monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: times_s[clock] * 10**9)
    on_macos = runpy.run_path(clocks.__file__)
    assert on_macos["real_monotonic_s"]() == 100
    assert on_macos["lease_clock_ms"]() == 160_000
    assert on_macos["host_suspended_s"]() == 60
