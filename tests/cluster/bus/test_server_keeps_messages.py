"""The README's ``Pricer`` keeps its messages through crashes and deploys, and gets a gap after ``kill -9``."""

from itertools import groupby

import pytest

from tests.support.bus.pricer_cluster import PricerCluster

TICKS_COUNT = 100_000
BAD_EVERY = 100


@pytest.mark.always
def test_pricer_gets_each_good_tick_once_through_crashes_and_deploys(tmp_path):
    with PricerCluster(tmp_path) as cluster:
        for name in "abc":
            cluster.start(name)
        cluster.start_feed(BAD_EVERY)
        ends = [TICKS_COUNT * step // 6 for step in range(7)]
        for name, first, end in zip("abcabc", ends, ends[1:], strict=False):
            cluster.publish(first, end)
            cluster.wait_for_tick(first + 1_000)
            cluster.stop(name)
            cluster.start(name)
        cluster.wait_for_tick(TICKS_COUNT - 2)
        assert cluster.ticks() == [each for each in range(TICKS_COUNT) if each % BAD_EVERY != BAD_EVERY - 1]
        assert cluster.notes("gap") == []
        hosts = [pid for (_, pid), _ in groupby(cluster.notes("init"))]
        assert len(hosts) == len(set(hosts)) >= 3, "an instance has started beside the running one"
        assert cluster.nodes[cluster.notes("init")[-1][0]].pid == hosts[-1]

        killed = cluster.notes("tick")[-1][0]
        cluster.nodes[killed].kill()
        cluster.wait_until(lambda: cluster.notes("gap"))
        cluster.publish(TICKS_COUNT, TICKS_COUNT + 1)
        cluster.wait_for_tick(TICKS_COUNT)
        assert cluster.ticks()[-2:] == [TICKS_COUNT - 2, TICKS_COUNT]


def test_thread_that_waits_for_the_crashed_instance_is_left_behind(start):
    source = """
        import asyncio
        from zmqcluster.bus.handlers import kept_handler
        kept_handler.LAST_CALL_S = 0.1
        bus = zc.AsyncBus("f")
        has_begun, is_done = threading.Event(), threading.Event()

        def take(message):
            print(message.value)
            if message.value == "hang":
                has_begun.set()
                threading.Event().wait()
            if message.value == "last":
                is_done.set()

        class Owner(zc.GenServer):
            async def init(self):
                await bus.on("t", take, on_lagged=lambda _: print("gap"))

            @zc.cast
            def crash(self):
                raise ZeroDivisionError

        async def main():
            await zc.Supervisor.start_link([bus, zc.ChildSpec("owner", Owner, name="owner")])
            for value in ("hang", "next", "last"):
                await bus.publish("t", value)
            await asyncio.to_thread(has_begun.wait)
            Owner.at("owner").crash()
            await asyncio.to_thread(is_done.wait)

        zc.run(main, name="owner@127.0.0.1")
    """
    printed, logged = start(source).communicate()
    assert printed.split() == ["hang", "gap", "next", "last"]
    assert logged.count("is cut off during a message") == 1
