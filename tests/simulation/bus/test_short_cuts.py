"""What a network cut loses, as docs/bus/delivery.md says it."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

COUNT = 300
INTERVAL_S = 0.1


def received_through_cut(timing: zc.Timing, cut_ms: int) -> list[int | zc.Lagged]:
    """Return the numbers and gaps that a subscriber reads. The cut begins when about 50 have been published."""
    received: list[int | zc.Lagged] = []

    async def publisher() -> None:
        async with zc.AsyncBus("cut") as bus:
            await asyncio.sleep(5)
            for number in range(COUNT):
                await bus.publish("numbers", number)
                await asyncio.sleep(INTERVAL_S)
            await zc.forever()

    async def subscriber() -> None:
        async with zc.AsyncBus("cut") as bus, bus.subscribe("numbers", int, on_lagged=received.append) as numbers:
            async for message in numbers:
                received.append(message.value)

    with Simulation(1, ["a", "b"], timing=timing) as cluster:
        cluster.start("a", publisher)
        cluster.start("b", subscriber)
        cluster.run_ms(10_000)
        cluster.cut(["a"], ["b"])
        cluster.run_ms(cut_ms)
        cluster.heal()
        cluster.run_ms(30_000)
        return list(received)


@pytest.mark.parametrize(("timing", "cut_ms"), [(zc.Timing.lan(), 1_000), (zc.Timing.wan(), 8_000)], ids=["lan", "wan"])
def test_cut_below_the_silence_timeout_loses_nothing(timing: zc.Timing, cut_ms: int) -> None:
    assert received_through_cut(timing, cut_ms) == list(range(COUNT))


@pytest.mark.parametrize("cut_ms", [3_000, 5_000])
def test_cut_that_ends_the_session_loses_nothing_either(cut_ms: int) -> None:
    assert received_through_cut(zc.Timing.lan(), cut_ms) == list(range(COUNT))


def test_long_cut_loses_what_is_older_than_ten_seconds() -> None:
    received = received_through_cut(zc.Timing.lan(), 15_000)
    unreachable, lost = [each for each in received if isinstance(each, zc.Lagged)]
    assert (unreachable.cause, lost.cause) == ("unreachable", "lost")
    place = received.index(unreachable)
    resumed = place + lost.count
    assert received == [*range(place), unreachable, lost, *range(resumed, COUNT)]
    assert place <= 51 and 99 <= resumed <= 130
