"""A refusal does not restart a worker that has handlers, so the worker gets each of their messages once."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.server_world import DurableTill

VALUES = ["refuse", "x", "refuse", "refuse", "y", "z"]


class CountingTill(DurableTill, durable="restart_after_refusal.tills"):
    async def work(self, value):
        self.total += 1
        return await super().work(value)

    @zc.call(read_only=True)
    def read(self):
        return self.total


@pytest.fixture(params=[None, 4])
def till(request, world):
    def start(register):
        workers = zc.Workers(CountingTill, shards=request.param, start=["k"])
        world.in_init = register
        world.supervise("b", workers)
        world.pass_s(2)
        return workers["k"]

    return start


def test_publications(world, till):
    worker = till(lambda server, bus: bus.on("t", server.take))
    world.publish(*VALUES)
    world.pass_s(5)
    assert world.seen == [(0, value) for value in VALUES]
    assert world.run("b", worker.read) == 3


def test_requests(world, till):
    async def ask_all():
        requests = [world.buses["a"].request("s", value) for value in VALUES]
        return await asyncio.gather(*requests, return_exceptions=True)

    worker = till(lambda server, bus: bus.serve("s", server.answer))
    answers = world.run("a", ask_all)
    assert ["KeyError" in repr(each) for each in answers] == [value == "refuse" for value in VALUES], answers
    assert sorted(world.values()) == sorted(VALUES)
    assert world.run("b", worker.read) == 3


def test_stored_messages(world, till):
    worker = till(lambda server, bus: bus.consume("t", server.take, queue="q", retries=1))
    world.enqueue("refuse", "x", "y")
    world.pass_s(120)
    assert sorted(world.values()) == ["refuse", "refuse", "x", "y"]
    assert world.run("b", worker.read) == 2
