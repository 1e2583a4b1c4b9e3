"""A Bus in the code of a web application: with a loop for each call, in a pool, and made anew for each call."""

from __future__ import annotations

import pytest

from tests.support.bus.scripts import Start, output


@pytest.mark.parametrize(("call", "nodes_count"), [("asyncio.run(publisher())", 2), ("async_to_sync(publisher)()", 1)])
def test_later_loops_share_one_node(start: Start, call: str, nodes_count: int) -> None:
    """That node gives way to one that the program starts."""
    source = f"""
        from asgiref.sync import async_to_sync
        bus = zc.AsyncBus("f")
        async def publisher():
            async with bus.subscribe("n") as messages:
                await bus.publish("n", 1)
                return (await messages.get()).publisher
        async def in_block():
            async with zc.running(name="block@127.0.0.1", topologies=[zc.Local()]):
                return await publisher()
        print(len({{{call} for _ in range(5)}}))
        print(zc.run(publisher, name="run@127.0.0.1", topologies=[zc.Local()]))
        {call}
        print(asyncio.run(in_block()))
    """
    assert output(start(source)).split() == [str(nodes_count), "run@127.0.0.1", "block@127.0.0.1"]


def test_end_of_a_pool_closes_a_bus_that_a_thread_has_started(start: Start) -> None:
    source = """
        import multiprocessing
        from asgiref.sync import async_to_sync
        bus = zc.AsyncBus("f")
        def task():
            async_to_sync(bus.publish)("n", bytes(8_000_000))
            return callable(signal.getsignal(signal.SIGTERM))
        with zc.Bus("f") as reader, reader.subscribe("n") as messages:
            with multiprocessing.get_context("fork").Pool(1) as pool:
                print(pool.apply(task))
            print(len(messages.get().value))
    """
    assert output(start(source)).split() == ["True", "8000000"]
