"""A graceful stop finishes each request that has begun, whether or not its caller still waits."""

import asyncio
from contextlib import suppress

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import pair as pair
from tests.support.bus.bus_world import world as world


def serve(pair, finished, work_s=3, **options):
    async def work():
        await asyncio.sleep(work_s)
        finished.append("work")
        return "done"

    service = pair.run("a", pair.buses["a"].serve, "work", work, **options)
    pair.cluster.run_ms(100)
    return service


def give_up(pair, caller):
    with pytest.raises(zc.CallTimeout):
        pair.run(caller, pair.buses[caller].request, "work", timeout_s=0.5)


def stop(pair, service, what):
    if what == "node":
        pair.cluster.stop("a")
    else:
        pair.cluster.run_on("a", service.stop if what == "service" else pair.buses["a"].close, 60_000)


@pytest.mark.parametrize("what", ["service", "bus", "node"])
@pytest.mark.parametrize("caller", ["a", "b"])
def test_function_finishes_although_its_caller_has_given_up(pair, caller, what):
    finished = []
    service = serve(pair, finished)
    give_up(pair, caller)
    stop(pair, service, what)
    assert finished == ["work"]


@pytest.mark.parametrize("what", ["service", "bus", "node"])
@pytest.mark.parametrize(("cancellable", "stop_s"), [(False, 5), (True, 0)])
def test_function_that_hangs_delays_the_stop_only_briefly(pair, cancellable, stop_s, what):
    service = serve(pair, [], work_s=1_000, cancellable=cancellable)
    give_up(pair, "a")
    began_s = pair.cluster.loop.time()
    stop(pair, service, what)
    assert pair.cluster.loop.time() - began_s == pytest.approx(stop_s, abs=1)


def test_node_waits_for_a_service_that_is_stopping_already(pair):
    service = serve(pair, [])
    answers = []

    async def ask():
        answers.append(await pair.buses["b"].request("work"))

    pair.cluster.spawn("b", ask)
    pair.cluster.run_ms(100)
    pair.cluster.spawn("a", service.stop)
    pair.cluster.run_ms(100)
    pair.cluster.stop("a")
    pair.cluster.run_ms(100)
    assert answers == ["done"]


def test_stop_of_a_node_does_not_wait_for_each_service_in_turn(pair):
    async def work():
        await asyncio.sleep(2)

    async def keep_asking(name):
        with suppress(zc.ClusterError):
            while True:
                await pair.buses["b"].request(name)

    for name in "wxyz":
        pair.run("a", pair.buses["a"].serve, name, work)
        pair.cluster.spawn("b", keep_asking, name)
        pair.cluster.run_ms(300)
    began_s = pair.cluster.loop.time()
    pair.cluster.stop("a")
    assert pair.cluster.loop.time() - began_s < 4.5


def test_stop_of_a_node_leaves_time_for_the_cleanup_of_an_endless_stream(pair):
    events = []

    async def scan():
        try:
            while True:
                yield await asyncio.sleep(1)
        finally:
            await asyncio.sleep(2)
            events.append("parked")

    async def read():
        with suppress(zc.ServerExited):
            async with pair.buses["b"].stream("scan") as steps:
                async for _ in steps:
                    pass
        events.append("ended")

    pair.run("a", pair.buses["a"].serve, "scan", scan)
    pair.cluster.spawn("b", read)
    pair.cluster.run_ms(1_500)
    pair.cluster.stop("a")
    pair.cluster.run_ms(100)
    assert sorted(events) == ["ended", "parked"]


def test_close_after_the_drain_of_its_node_does_not_wait_again_for_a_function_that_hangs(world):
    async def hang():
        await asyncio.sleep(1_000)

    async def main():
        async with zc.AsyncBus("plant") as bus:
            await bus.serve("hang", hang)
            with suppress(zc.CallTimeout):
                await bus.request("hang", timeout_s=0.5)
            await asyncio.sleep(1_000)

    world.cluster.start("a", main)
    world.meet()
    began_s = world.cluster.loop.time()
    world.cluster.stop("a")
    assert world.cluster.loop.time() - began_s == pytest.approx(5, abs=1)
