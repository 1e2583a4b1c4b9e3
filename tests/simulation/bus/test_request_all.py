"""``bus.request_all`` between simulated nodes: whom it asks, and what it reports of each instance."""

import asyncio
from contextlib import suppress

import pytest

import zmqcluster as zc
from tests.simulation.bus.test_waiting_publishers import in_each_layout, trio  # noqa: F401
from tests.support.bus.bus_world import BusWorld, world  # noqa: F401
from zmqcluster.testing import Simulation


def serve(world, name, function=None, **options):  # noqa: F811
    async def status(*arguments):
        return name, *arguments

    return world.run(name, world.buses[name].serve, "status", function or status, **options)


def ask(world, *arguments, **options):  # noqa: F811
    """Return the program of each reply, with its value or the class of its error."""
    replies = world.run("a", world.buses["a"].request_all, "status", *arguments, **options)
    assert all(type(reply) is zc.ServiceReply and (reply.error is None or reply.value is None) for reply in replies)
    return [(reply.program, reply.value if reply.error is None else type(reply.error)) for reply in replies]


async def hang():
    await asyncio.sleep(60)


@in_each_layout
def test_its_first_call_asks_each_instance_once(trio):  # noqa: F811
    for name in "cbb":
        serve(trio, name)
    assert ask(trio, 7) == [("b", ("b", 7)), ("b", ("b", 7)), ("c", ("c", 7))]
    serve(trio, "a")
    assert [program for program, _ in ask(trio)] == ["a", "b", "b", "c"]


def test_a_starting_program_first_meets_the_others(world):  # noqa: F811
    for name in "bc":
        world.start(name)
        serve(world, name)
    world.meet()
    world.start("a")
    serve(world, "a")
    assert [program for program, _ in ask(world)] == ["a", "b", "c"]


@pytest.mark.parametrize("is_known", [False, True])
def test_a_node_that_is_too_busy_to_name_its_instances_is_logged(trio, caplog, is_known):  # noqa: F811
    for name in "bc":
        serve(trio, name)
    if is_known:
        ask(trio)
    trio.cluster.block("c")
    for _ in range(2):
        assert ask(trio, timeout_s=2) == [("b", ("b",)), *[("c", zc.CallTimeout)] * is_known]
    trio.cluster.resume("c")
    assert caplog.text.count("may have omitted") == (not is_known)
    assert (f"instances of {trio.cluster.full_name('c')}," in caplog.text) != is_known


def test_a_busy_bus_of_another_host_that_does_not_listen_is_logged(caplog):
    busy = "c-client-1-000000"
    with Simulation(1, ["a", "b"], clients=[busy], timing=zc.Timing.lan()) as cluster:
        world = BusWorld(cluster)
        for name in ("a", "b", busy):
            world.start(name)
        for name in ("b", busy):
            serve(world, name)
        world.meet(5)
        cluster.block(busy)
        assert ask(world) == [("b", ("b",))]
        cluster.resume(busy)
        assert f"may have omitted instances of {cluster.full_name(busy)}," in caplog.text


@pytest.mark.parametrize("delay_ms", range(10))
def test_a_healthy_node_that_connects_during_the_call_is_not_logged(caplog, delay_ms):
    with Simulation(4 * delay_ms, ["a", "b", "c"], timing=zc.Timing.lan()) as cluster:
        world = BusWorld(cluster)
        for name in "ab":
            world.start(name)
        for name in "ab":
            serve(world, name)
        world.meet(6)
        world.start("c")
        cluster.run_ms(delay_ms)
        assert [program for program, _ in ask(world)] == ["a", "b"]
    assert "may have omitted" not in caplog.text


def test_it_waits_for_min_count(trio):  # noqa: F811
    async def serve_later():
        await asyncio.sleep(2)
        await trio.buses["c"].serve("status", lambda: "late")

    assert ask(trio, min_count=0) == []
    serve(trio, "b")
    with pytest.raises(zc.NoMember, match=r"1 of 2 instances after 1 s \(b\); no request was sent"):
        ask(trio, min_count=2, timeout_s=1)
    trio.cluster.at("c", lambda: zc.spawn(serve_later))
    assert ask(trio, min_count=2, timeout_s=None) == [("b", ("b",)), ("c", "late")]


def test_instances_that_fail_or_hang_are_in_the_list_and_delay_no_other(trio):  # noqa: F811
    serve(trio, "a", hang)
    serve(trio, "b", lambda: 1 / 0)
    serve(trio, "c", hang)
    serve(trio, "c")
    trio.meet(1)
    began_s = trio.cluster.loop.time()
    replies = ask(trio, timeout_s=2)
    assert trio.cluster.loop.time() - began_s == pytest.approx(2, abs=0.1)
    assert replies[0] == ("a", zc.CallTimeout)
    assert issubclass(replies[1][1], zc.RemoteError)
    assert sorted(replies[2:], key=str) == [("c", ("c",)), ("c", zc.CallTimeout)]


def test_an_instance_that_is_lost_is_in_the_list(trio):  # noqa: F811
    serve(trio, "b", hang)
    serve(trio, "c")
    trio.cluster.loop.call_later(0.5, trio.cluster.crash, "b")
    assert ask(trio, timeout_s=8) == [("b", zc.NoConnectionError), ("c", ("c",))]


@pytest.mark.parametrize("stops", [False, True])
def test_a_busy_instance_is_awaited_and_its_request_goes_to_no_other(trio, stops):  # noqa: F811
    calls = []

    async def work(duration_s=0):
        calls.append(zc.node().name[0])
        await asyncio.sleep(duration_s)

    async def occupy():
        await trio.buses["b"].request("status", 2)

    async def stop_later():
        await asyncio.sleep(0.5)
        await busy.stop()

    busy = serve(trio, "b", work)
    trio.cluster.at("b", lambda: zc.spawn(occupy))
    trio.cluster.run_ms(100)
    serve(trio, "c", work)
    if stops:
        trio.cluster.at("b", lambda: zc.spawn(stop_later))
    assert ask(trio) == [("b", zc.NoMember if stops else None), ("c", None)]
    assert calls == (["b", "c"] if stops else ["b", "c", "b"])


def test_a_cancellation_withdraws_all_requests(trio):  # noqa: F811
    cancelled = []

    async def wait():
        try:
            await hang()
        finally:
            cancelled.append(zc.node().name[0])

    async def give_up():
        with suppress(TimeoutError):
            await asyncio.wait_for(trio.buses["a"].request_all("status", timeout_s=None), 1)

    for name in "bc":
        serve(trio, name, wait, cancellable=True)
    trio.run("a", give_up)
    trio.cluster.run_ms(100)
    assert sorted(cancelled) == ["b", "c"]


@pytest.mark.parametrize("options", [{"min_count": -1}, {"min_count": True}, {"timeout_s": "2"}])
def test_bad_arguments_raise_before_anything_is_sent(trio, options):  # noqa: F811
    calls = []
    serve(trio, "b", lambda *_: calls.append(1))
    with pytest.raises(zc.ConfigError, match=next(iter(options))):
        ask(trio, **options)
    with pytest.raises(zc.EncodeError):
        ask(trio, object())
    assert not calls
