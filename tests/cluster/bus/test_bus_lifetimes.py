"""A Bus in the code of a web application: with a loop for each call, in a pool, and made anew for each call."""

from pathlib import Path
from textwrap import dedent

import pytest

from tests.support.bus.scripts import Start, output


@pytest.mark.parametrize(
    "call", ["asyncio.run(bus.publish('m', 0)) or asyncio.run(publisher())", "async_to_sync(publisher)()"]
)
def test_later_loops_share_one_node(start: Start, call: str) -> None:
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
        for _ in range(2):
            asyncio.run(bus.publish('m', 0))
        print(len({{{call} for _ in range(5)}}))
        print(zc.run(publisher, name="run@127.0.0.1", topologies=[zc.Local()]))
        {call}
        print(asyncio.run(in_block()))
    """
    assert output(start(source)).split() == ["1", "run@127.0.0.1", "block@127.0.0.1"]


LATER_LOOPS = {
    "subscription": """
            async with bus.subscribe("n") as messages, zc.running():
                await bus.publish("n", 1)
                await messages.get()
    """,
    "service": """
            await bus.serve("length", len)
            async with zc.running():
                await bus.request("length", "abc")
    """,
    "publisher": """
            await bus.publish("n", 1)
            async with bus, zc.running():
                await bus.publish("n", 2)
    """,
    "further Bus": """
            await bus.publish("n", 1)
            async with zc.AsyncBus("g") as further, zc.running():
                await further.publish("n", 2)
    """,
}


@pytest.mark.parametrize("use", LATER_LOOPS)
def test_node_of_the_program_leaves_a_bus_of_a_later_loop_working(start: Start, use: str) -> None:
    source = f"""
        bus = zc.AsyncBus("f")
        async def main():{LATER_LOOPS[use]}
        for _ in range(2):
            asyncio.run(bus.publish("n", 0))
        asyncio.run(main())
        print("done")
    """
    printed, logged = start(source).communicate()
    assert printed == "done\n", logged
    assert "reaches no other program" not in logged


@pytest.mark.parametrize("run", ["asyncio.run(function())", "async_to_sync(function)()"])
def test_bus_that_has_sent_in_a_setup_keeps_all_at_the_start_of_a_node(start: Start, run: str) -> None:
    source = f"""
        from asgiref.sync import async_to_sync
        bus = zc.AsyncBus("f")
        async def set_up():
            await bus.publish("m", 0)
        async def main():
            await bus.publish("mode", "on", retain=True)
            await bus.serve("length", len)
            async with bus.subscribe("n") as messages, zc.running(), bus.subscribe("mode") as modes:
                await bus.publish("n", 1)
                print((await messages.get()).value, (await modes.get()).value, await bus.request("length", "abc"))
        for function in (set_up, main):
            {run}
    """
    assert output(start(source)) == "1 on 3"


def test_kept_node_that_gives_way_names_what_ends(start: Start) -> None:
    source = """
        from asgiref.sync import async_to_sync
        bus = zc.AsyncBus("f")
        async def main():
            await bus.serve("length", len)
            async with zc.running():
                pass
        thread = threading.Thread(target=async_to_sync(main))
        thread.start()
        thread.join()
    """
    assert "That ends the service 'length'" in start(source).communicate()[1]


def test_end_of_a_pool_closes_a_bus_that_a_thread_has_started(start: Start) -> None:
    source = """
        import multiprocessing
        from asgiref.sync import async_to_sync
        bus = zc.AsyncBus("f")
        def task():
            for _ in range(2):
                async_to_sync(bus.publish)("m", 0)
            async_to_sync(bus.publish)("n", bytes(8_000_000))
            return callable(signal.getsignal(signal.SIGTERM))
        with zc.Bus("f") as reader, reader.subscribe("n") as messages:
            with multiprocessing.get_context("fork").Pool(1) as pool:
                print(pool.apply(task))
            print(len(messages.get().value))
    """
    assert output(start(source)).split() == ["True", "8000000"]


def test_bus_for_each_call_leaves_nothing_behind(start: Start) -> None:
    """A dropped Bus that serves stays open, and so does one of those that have only published."""
    source = """
        import gc
        def count(name):
            gc.collect()
            return sum(type(each).__name__ == name for each in gc.get_objects())
        for _ in range(5):
            with zc.Bus("f"):
                pass
        assert count("RecentEvents") <= 1
        zc.Bus("f").serve("first", len)
        zc.Bus("f").serve("second", len)
        with zc.Bus("f").subscribe("n") as messages:
            for number in range(30):
                zc.Bus("f").publish("n", number)
            assert [messages.get().value for _ in range(30)] == list(range(30))
            while count("BusAttachment") > 6:
                time.sleep(0.05)
        print(zc.Bus("f").request("second", "abc"))
    """
    assert output(start(source)) == "3"


@pytest.mark.parametrize("method", ["fork", "forkserver"])
def test_bus_in_a_test_of_django_meets_only_its_live_server(start: Start, method: str, tmp_path: Path) -> None:
    pytest.importorskip("daphne")
    (tmp_path / "live.py").write_text(
        dedent("""
        import signal
        import zmqcluster as zc
        from daphne.testing import DaphneProcess
        class Server(DaphneProcess):
            def run(self):
                zc.Bus("f").publish("n", "of the test")
                signal.raise_signal(signal.SIGTERM)  # as the test's teardown does
    """)
    )
    running = start("""
        with zc.Bus("f") as bus, bus.subscribe("n") as messages:
            print("ready")
            print(messages.get().value)
    """)
    source = f"""
        import multiprocessing
        from django.conf import settings
        from django.test.utils import setup_test_environment
        sys.path.append({str(tmp_path)!r})
        from live import Server
        multiprocessing.set_start_method({method!r})
        settings.configure()
        setup_test_environment()
        with zc.Bus("f") as bus, bus.subscribe("n") as messages:
            server = Server("127.0.0.1", None)
            server.start()
            print(messages.get().value)
            server.join()
            bus.publish("n", "of the test")
    """
    assert output(start(source)) == "of the test"
    output(start("zc.Bus('f').publish('n', 'real')"))
    assert running.communicate() == ("real\n", "")


def test_async_service_ends_with_its_loop_on_a_kept_node(start: Start) -> None:
    source = """
        from asgiref.sync import async_to_sync
        bus = zc.AsyncBus("f")
        async def old():
            return "old"
        for _ in range(2):
            async_to_sync(bus.publish)("n", 0)
        async_to_sync(bus.serve)("age", old)
        zc.Bus("f").serve("age", lambda: "new")
        print({zc.Bus("f").request("age") for _ in range(10)})
    """
    assert output(start(source)) == "{'new'}"


@pytest.mark.parametrize("wraps", [True, False], ids=["wrapped AsyncBus", "manager of Socket.IO"])
def test_node_outlives_the_temporary_loop_of_a_synchronous_route(start: Start, wraps: bool) -> None:
    """The route is the first caller, and its loop ends while the web server's loop is subscribed."""
    source = f"""
        from zmqcluster.adapters.socketio import AsyncManager
        bus = zc.AsyncBus("f") if {wraps} else AsyncManager("f").bus
        has_started, has_subscribed = threading.Event(), threading.Event()
        async def route():
            await bus.publish("n", 0)
            has_started.set()
            await asyncio.to_thread(has_subscribed.wait)
            await bus.publish("n", 1)
        async def serve(*_):
            thread = asyncio.create_task(asyncio.to_thread(asyncio.run, route()))
            await asyncio.to_thread(has_started.wait)
            async with bus.subscribe("n") as messages:
                has_subscribed.set()
                await thread
                await bus.publish("n", 2)
                print([(await messages.get()).value for _ in range(2)])
        async def web_server():
            events = asyncio.Queue()
            events.put_nowait({{"type": "lifespan.startup"}})
            async def on_reply(reply):
                if reply["type"] == "lifespan.startup.complete":
                    await serve()
                    events.put_nowait({{"type": "lifespan.shutdown"}})
            await bus.wrap(lambda *_: asyncio.sleep(0))({{"type": "lifespan"}}, events.get, on_reply)
        asyncio.run(web_server() if {wraps} else serve())
    """
    assert output(start(source)) == "[1, 2]"


def test_settings_of_a_bus_inside_of_run(start: Start) -> None:
    """A child may repeat the node's settings. Other settings are refused for a child, and else cause one warning."""
    source = """
        store = os.environ["HOME"] + "/store.db"
        async def node_of(bus):
            async with bus.subscribe("n") as messages:
                await bus.publish("n", 1)
                return (await messages.get()).publisher
        async def main():
            equal = zc.AsyncBus("f", store=store, topologies=[zc.Local()])
            await zc.Supervisor.start_link([equal])
            print(await node_of(equal))
            other = zc.AsyncBus("g", store=store, topologies=[zc.Local(interval_s=1)], cluster="other")
            try:
                await zc.Supervisor.start([other])
            except zc.ClusterError as error:
                print(error)
            for _ in range(2):
                async with other:
                    assert await node_of(other) != "app@127.0.0.1"
        zc.run(main, name="app@127.0.0.1", topologies=[zc.Local()], store=store)
    """
    printed, logged = start(source).communicate()
    node, refusal = printed.split("\n", 1)
    assert node == "app@127.0.0.1"
    assert "its arguments topologies=, cluster= differ" in refusal
    assert logged.count("starts a second node in this program, because it has the arguments store=, topologies=") == 1


def test_server_publishes_through_a_blocking_bus_that_has_closed(start: Start) -> None:
    """It does so on the node's loop, and in a thread."""
    listener = start("""
        with zc.Bus("f") as bus, bus.subscribe("n") as messages:
            print("ready")
            print(messages.get().value, messages.get().value)
    """)
    source = """
        bus = zc.Bus("f")
        class Last(zc.GenServer):
            def init(self):
                zc.trap_exits()
            async def terminate(self, reason):
                bus.publish("n", 1)
                await asyncio.to_thread(bus.publish, "n", 2)
        with zc.Background([Last], name="app@127.0.0.1", topologies=[zc.Local()]) as cluster:
            cluster.start()
            with bus:
                bus.subscribers("n", min_count=1, timeout_s=30)
    """
    output(start(source))
    assert output(listener) == "1 2"
