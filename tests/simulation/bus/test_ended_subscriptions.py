"""A program that subscribes for each job, with a new topic and queue group, keeps nothing of the ended jobs."""

import gc
import sys
import weakref
from itertools import count, pairwise, product

import pytest

from tests.support.bus.bus_world import BusWorld
from zmqcluster.bus import queue_groups
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.runtime.broadcasts import routes
from zmqcluster.runtime.broadcasts.protocol import queue_table
from zmqcluster.testing import Simulation

# Whether it has a handler, whether it is in a queue group, whether the publisher waits, and the publisher's node.
KINDS = list(product([False, True], [False, True], [False, True], "ab"))


class Page:
    def __init__(self):
        self.count = 0

    async def show(self, message):
        self.count += 1


class Jobs:
    """They subscribe on the node b. Each gets one message."""

    def __init__(self, world, topics=None):
        self._world = world
        self._topics = iter(topics or map("job.{}".format, count()))
        self.pages = weakref.WeakSet()

    def run(self, rounds_count, kinds=KINDS):
        for _ in range(rounds_count):
            jobs = [(next(self._topics), *kind) for kind in kinds]
            started = self._world.run("b", self._start, jobs)
            for name in "ab":
                self._world.run(name, self._publish, name, jobs)
            self._world.cluster.run_ms(20)
            self._world.run("b", self._end, started)

    async def _start(self, jobs):
        bus = self._world.buses["b"]
        started = []
        for topic, has_handler, is_in_group, *_ in jobs:
            queue = f"readers of {topic}" if is_in_group else None
            if has_handler:
                self.pages.add(page := Page())
                started.append((await bus.on(topic, page.show, queue=queue), page))
            else:
                started.append((await bus.subscribe(topic, queue=queue).__aenter__(), None))
        return started

    async def _publish(self, name, jobs):
        for topic, *_, waits, publisher in jobs:
            if publisher == name:
                await self._world.buses[name].publish(topic, None, wait=waits)

    async def _end(self, started):
        for reader, page in started:
            if page is None:
                await reader.get(1)
                await reader.__aexit__(None, None, None)
            else:
                assert page.count == 1
                await reader.stop()
        started.clear()


@pytest.fixture
def world():
    """The publisher a and the subscriber b, which keep no history."""
    with Simulation(1, ["a", "b"]) as cluster:
        world = BusWorld(cluster)
        for name in cluster.names:
            world.start(name, history_bytes=0)
        world.meet()
        yield world


def read_all_once(world, topics):
    """Both nodes publish to each topic, and a pattern on b gets that."""

    async def publish_all(name):
        for topic in topics:
            await world.buses[name].publish(topic, None)

    reader = world.subscribe("job.*", backlog_max=2 * len(topics))
    for name in "ab":
        world.run(name, publish_all, name)
    assert len(reader.read()) == 2 * len(topics)
    world.run("b", reader.subscription.__aexit__, None, None, None)
    world.meet()


def backlogs_count():
    gc.collect()
    return sum(type(each) is Backlog for each in gc.get_objects())


def test_ended_subscriptions_and_handlers_are_freed(world):
    jobs = Jobs(world)
    before = backlogs_count()
    jobs.run(2)
    world.meet()
    assert backlogs_count() <= before
    assert not jobs.pages


@pytest.mark.parametrize("cached_count", [10, 1_000])
def test_ended_pattern_is_freed_although_its_topics_are_not_used_again(world, monkeypatch, cached_count):
    """A connection also holds routes that the cache has dropped."""
    monkeypatch.setattr(routes, "CACHED_ROUTES_MAX", cached_count)
    before = backlogs_count()
    read_all_once(world, [f"job.{number}" for number in range(300)])
    assert backlogs_count() <= before


def test_memory_does_not_grow_with_10_000_jobs(world, monkeypatch):
    """Both nodes are in this process, so the count covers the publisher and the subscriber.

    A node has bounded tables for each topic that it has seen, with or without a subscription. So the topics are
    published once in advance. The other bounds are lowered, so that the first jobs reach them.
    """
    monkeypatch.setattr(routes, "CACHED_ROUTES_MAX", 32)
    monkeypatch.setattr(queue_table, "QUEUES_MAX", 32)
    monkeypatch.setattr(queue_groups, "ENDED_MAX", 16)
    topics = [f"job.{number}" for number in range(10_000)]
    read_all_once(world, topics)
    jobs = Jobs(world, topics)

    def blocks_after(jobs_count):
        jobs.run(jobs_count // len(5 * KINDS), 5 * KINDS)
        world.meet()
        gc.collect()
        return sys.getallocatedblocks()

    growths = [later - earlier for earlier, later in pairwise(blocks_after(2_000) for _ in range(5))]
    assert max(growths) < 500  # the noise is about 100. One name for each queue group would be 1,000


def test_group_stays_required_until_many_others_have_ended(world, monkeypatch):
    monkeypatch.setattr(queue_groups, "ENDED_MAX", 4)
    jobs = Jobs(world)

    def run_jobs(jobs_count):
        jobs.run(jobs_count, [(False, True, True, "a")])

    world.subscribe("tasks")  # so that only the group is missing
    worker = world.subscribe("tasks", queue="workers")
    world.publish(1, topic="tasks", wait=True)
    assert worker.read() == [1]
    run_jobs(10)
    world.run("b", worker.subscription.__aexit__, None, None, None)
    run_jobs(4)
    with pytest.raises(TimeoutError):
        world.publish(2, topic="tasks", wait=True, timeout_s=1)
    run_jobs(4)
    world.publish(3, topic="tasks", wait=True, timeout_s=1)
