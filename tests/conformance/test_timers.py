"""Aliases and timers compared with OTP, one test per rule, in virtual time."""

import asyncio
import itertools
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, now_ms, run, run_real


async def reply_late(times: int, delay_s: float) -> None:
    """Reply to each alias that arrives, ``times`` times after ``delay_s``."""
    while True:
        reply_to = await zc.receive(zc.Ref)
        for number in range(times):
            zc.send_after(delay_s, reply_to, ("reply", number))


def test_message_to_an_ended_alias_is_dropped() -> None:
    """Source: process_SUITE:alias_bif; process_test alias."""

    async def main() -> None:
        server = zc.spawn(reply_late, 1, 0.01)
        active, ended = zc.alias(), zc.alias()
        zc.send(server, active)
        zc.send(server, ended)
        assert zc.unalias(ended) is True
        assert zc.unalias(ended) is False
        assert await arriving(1) == [("reply", 0)]
        info = zc.process_info(zc.self())
        assert info is not None
        assert info["aliases"] == [active]

    run(main)


@pytest.mark.parametrize("mode", ["demonitor", "explicit"])
def test_alias_of_a_monitor_ends_with_the_monitor_unless_explicit(mode: Any) -> None:
    """Source: erlang:monitor/3 with alias."""

    async def main() -> None:
        server = zc.spawn(reply_late, 1, 0.01)
        ref = zc.monitor(server, alias=mode)
        zc.send(server, ref)
        assert await arriving(0.1) == [("reply", 0)]
        zc.send(server, ref)
        zc.demonitor(ref, flush=True)
        assert await arriving(1) == ([] if mode == "demonitor" else [("reply", 0)])
        assert zc.unalias(ref) is (mode == "explicit")

    run(main)


@pytest.mark.parametrize("mode", ["demonitor", "reply_demonitor", "explicit"])
def test_alias_of_a_monitor_ends_with_its_down_unless_explicit(mode: Any) -> None:
    """Source: erlang:monitor/3: a Down removes the monitor, also if the process was dead before."""

    async def main() -> None:
        dead, ref = zc.spawn_monitor(asyncio.sleep, 0)
        await zc.receive(zc.Down)
        for pid in (dead, zc.spawn(zc.forever)):
            ref = zc.monitor(pid, alias=mode)
            zc.exit(pid, "bang")
            assert (await zc.receive(zc.Down)).ref == ref
            zc.send(ref, "late")
            assert await arriving() == ([] if mode != "explicit" else ["late"])

    run(main)


def test_alias_in_reply_demonitor_mode_ends_with_its_monitor_at_the_first_message() -> None:
    """Source: erlang:monitor/3, as gen_server:call uses it."""

    async def main() -> None:
        server = zc.spawn(reply_late, 2, 0.01)
        ref = zc.monitor(server, alias="reply_demonitor")
        zc.send(server, ref)
        assert await arriving(0.1) == [("reply", 0)]
        info = zc.process_info(zc.self())
        assert info is not None
        assert (info["monitors"], info["aliases"]) == ([], [])
        zc.exit(server, zc.Kill())
        assert await arriving() == []

    run(main)


def test_invalid_alias_mode_raises_config_error() -> None:
    async def main() -> None:
        with pytest.raises(zc.ConfigError, match="an alias is one of"):
            zc.alias("demonitor")  # type: ignore[arg-type]
        with pytest.raises(zc.ConfigError, match="an alias is one of"):
            zc.monitor(zc.spawn(zc.forever), alias="reply")  # type: ignore[arg-type]
        info = zc.process_info(zc.self())
        assert info is not None and info["monitors"] == []

    run(main)


def test_alias_belongs_to_its_process_and_ends_with_it() -> None:
    """Source: process_SUITE:alias_bif."""

    async def owns(owner: zc.Pid) -> None:
        zc.send(owner, zc.alias())
        await zc.receive("end")

    async def main() -> None:
        pid, _ = zc.spawn_monitor(owns, zc.self())
        alias = await zc.receive(zc.Ref)
        assert zc.unalias(alias) is False
        zc.send(alias, "end")
        assert (await zc.receive(zc.Down)).object == pid
        zc.send(alias, "nobody gets this")
        assert await arriving() == []

    run(main)


def test_alias_in_reply_mode_ends_after_one_message() -> None:
    """Source: seen on OTP 25."""

    async def main() -> None:
        zc.send(zc.spawn(reply_late, 2, 0.01), zc.alias("reply"))
        assert await arriving(1) == [("reply", 0)]

    run(main)


def test_send_after_sends_once_and_not_too_early() -> None:
    """Source: timer_bif_SUITE."""

    async def main() -> None:
        zc.send_after(0.05, zc.self(), "tick")
        began_ms = now_ms()
        assert await zc.receive() == "tick"
        assert 50 <= now_ms() - began_ms <= 51
        assert await arriving(1) == []

    run(main)


def test_cancel_timer_returns_the_seconds_left_or_none() -> None:
    """Source: erlang:cancel_timer/1. Here it returns seconds, and None instead of false."""

    async def main() -> None:
        ref = zc.send_after(0.05, zc.self(), "never")
        assert await arriving(0.02) == []
        left_s = zc.cancel_timer(ref)
        assert 0 < left_s <= 0.031  # less where the machine is busy
        assert zc.cancel_timer(ref) is None
        assert await arriving(1) == []
        fired = zc.send_after(0.01, zc.self(), "tick")
        assert await arriving(0.02) == ["tick"]
        assert zc.cancel_timer(fired) is None

    run(main)


def test_timers_a_millisecond_apart_fire_in_order() -> None:
    """Source: timer_bif_SUITE:send_after_3."""

    async def main() -> None:
        for delays_ms in itertools.permutations((100, 101, 102, 103)):
            for delay_ms in delays_ms:
                zc.send_after(delay_ms / 1000, zc.self(), delay_ms)
            assert await arriving(0.2) == [100, 101, 102, 103]

    run(main)


@pytest.mark.parametrize("delay", [-1, -0.001, "1", None, True, float("nan")])
def test_invalid_delay_raises_config_error(delay: Any) -> None:
    """Source: timer_bif_SUITE:send_after_e. Here delays are seconds, so a float is valid."""

    async def main() -> None:
        with pytest.raises(zc.ConfigError, match="delay"):
            zc.send_after(delay, zc.self(), "never")
        assert await arriving() == []

    run(main)


@pytest.mark.parametrize("delay_s", [2**31 / 1000, 2**32, 1e9])
def test_huge_delay_can_be_cancelled(delay_s: float) -> None:
    """Source: timer_bif_SUITE:send_after_big."""

    async def main() -> None:
        ref = zc.send_after(delay_s, zc.self(), "never")
        assert await arriving(3600) == []
        left_s = zc.cancel_timer(ref)
        assert left_s is not None
        assert left_s > 2**31 / 1000 - 3601

    run(main)


def test_read_timer_returns_the_seconds_left_or_none() -> None:
    """Source: erlang:read_timer/1."""

    async def main() -> None:
        ref = zc.send_after(0.05, zc.self(), "tick")
        assert await arriving(0.02) == []
        left_s = zc.read_timer(ref)
        assert left_s is not None and 0 < left_s <= 0.031
        assert await arriving(0.1) == ["tick"]
        assert zc.read_timer(ref) is None
        cancelled = zc.send_after(0.05, zc.self(), "never")
        zc.cancel_timer(cancelled)
        assert zc.read_timer(cancelled) is None

    run(main)


@pytest.mark.parametrize("copies", [True, False])
def test_start_timer_sends_a_message_with_its_ref(copies: bool) -> None:
    """Source: erlang:start_timer/3."""

    async def main() -> None:
        first = zc.start_timer(0.05, zc.self(), "tick")
        second = zc.start_timer(0.02, zc.self(), "tick")
        assert await arriving(0.1) == [zc.TimerFired(second, "tick"), zc.TimerFired(first, "tick")]
        third = zc.start_timer(0.05, zc.self(), "never")
        assert 0 < zc.cancel_timer(third) <= 0.051  # less where the machine is busy
        assert await arriving(0.1) == []
        with pytest.raises(zc.ConfigError, match="delay"):
            zc.start_timer(-1, zc.self(), "never")

    run_real(main, copy_messages=copies)


def test_timer_to_a_name_that_is_free_when_it_fires_is_dropped() -> None:
    """Source: erlang:send_after/3: an unregistered name is no error."""

    async def main() -> None:
        zc.send_after(0.01, "nobody", "x")
        assert await arriving() == []

    run(main)
