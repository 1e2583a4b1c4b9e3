"""A request that has not left its caller, or that no instance knows how to take, says that it did not run."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import world  # noqa: F401
from zmqcluster.bus.services.instance import ServiceInstance
from zmqcluster.bus.services.requester import REQUESTER
from zmqcluster.otp.server.system_server import SystemServer


@pytest.fixture
def trio(world):  # noqa: F811
    for name in "abc":
        world.start(name)
    world.meet()
    return world


def serve(trio, names, runs):
    for name in names:

        async def work(seconds=0, name=name):
            runs.append(name)
            await asyncio.sleep(seconds)
            return name

        trio.run(name, trio.buses[name].serve, "work", work)
    trio.meet(1)


def test_a_request_that_times_out_in_the_line_is_overloaded(trio):
    runs = []
    serve(trio, "bc", runs)

    async def ask_three():
        bus = trio.buses["a"]
        slow = [asyncio.create_task(bus.request("work", 10, timeout_s=3)) for _ in range(2)]
        await asyncio.sleep(1)
        return await asyncio.gather(*slow, bus.request("work", timeout_s=1), return_exceptions=True)

    *running, unsent = trio.run("a", ask_three)
    trio.meet()
    assert [type(each) for each in running] == [zc.CallTimeout] * 2
    assert type(unsent) is zc.Overloaded and isinstance(unsent, zc.CallTimeout)
    assert all(each in str(unsent) for each in ("'work' did not run", "busy", "concurrency=", "timeout_s=1"))
    assert sorted(runs) == ["b", "c"]


def test_a_request_that_its_caller_gives_up_before_it_starts_is_overloaded():
    request = REQUESTER.new_request("work", (), 2)
    assert request.withdraw()
    with pytest.raises(zc.Overloaded, match="'work' did not run: it was not sent within timeout_s=2"):
        request.result()


class OldInstance(ServiceInstance):
    """Treats the names of keywords as release 0.10 does."""

    def handle_call(self, request, caller):
        has_keywords = type(request) is tuple and request and type(request[-1]) is tuple
        return (SystemServer if has_keywords else ServiceInstance).handle_call(self, request, caller)


OldInstance.__name__ = "ServiceInstance"  # which is in its error


def test_keywords_go_to_an_instance_that_takes_them(trio, monkeypatch):
    runs = []
    with monkeypatch.context() as patch:
        patch.setattr("zmqcluster.bus.services.start.ServiceInstance", OldInstance)
        serve(trio, "b", runs)
    work = trio.buses["a"].proxy("work", lambda seconds=0: None, timeout_s=60)
    with pytest.raises(zc.UsageError, match=r"such as b, run zmqcluster 0\.10\. The request did not run"):
        trio.run("a", work, seconds=0)
    assert trio.run("a", work, 0) == "b"
    serve(trio, "c", runs)

    async def ask_many():
        return await asyncio.gather(*(work(seconds=0.1) for _ in range(30)))

    assert trio.run("a", ask_many) == ["c"] * 30
    assert runs == ["b", *"c" * 30]
