"""``Bus`` and ``AsyncBus`` in real programs: their node, their thread, signals, forks and exits."""

import os
import signal
import socket
from contextlib import closing
from http.client import HTTPConnection
from textwrap import dedent

import pytest

from tests.support.bus.scripts import Start, output

READER = """
    with zc.Bus("f", {}) as bus, bus.subscribe("n") as messages:
        print("ready")
        print([messages.get().value for _ in range(2)])
"""


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


PUBLISHERS = {
    "no block": "bus = zc.Bus('f'); bus.publish('n', 1); bus.publish('n', 2)",
    "late exit handler": "atexit.register(lambda: bus.publish('n', 2)); bus = zc.Bus('f'); bus.publish('n', 1)",
    "made at exit": "atexit.register(lambda Bus=zc.Bus: [Bus('f').publish('n', n) for n in (1, 2)])",
    "two loops": "bus = zc.AsyncBus('f'); asyncio.run(bus.publish('n', 1)); asyncio.run(bus.publish('n', 2))",
    "fork": """
        with zc.Bus("f") as bus:
            if os.fork() == 0:
                bus.publish("n", 1)
                os._exit(0)
            os.wait()
            bus.publish("n", 2)
    """,
    "child leaves the block": """
        with zc.Bus("f") as bus, bus.subscribe("other"):
            if os.fork() == 0:
                bus.publish("n", 1)
                sys.exit()
            os.wait()
            bus.publish("n", 2)
    """,
    "notebook": """
        async def cells():
            async with zc.AsyncBus("f") as bus:
                await bus.publish("n", 1)
            with zc.Bus("f") as bus:
                async with zc.AsyncBus("f") as second:
                    await second.publish("n", 2)
        asyncio.run(cells())
    """,
    "in a node": """
        async def main():
            try:
                zc.Bus("f").publish("n", 0)
            except zc.UsageError:
                await zc.AsyncBus("f").publish("n", 1)
            await asyncio.get_running_loop().run_in_executor(None, zc.Bus("f").publish, "n", 2)
        zc.run(main, name="app@127.0.0.1", topologies=[zc.Local()])
    """,
    "before a client": """
        with zc.Bus("f") as bus:
            bus.publish("n", 1)
            client = zc.client(pubsub := zc.PubSub("f"))
            assert client.run(zc.node).name.startswith("client-")
        client.run(pubsub.broadcast, "n", 2)
    """,
}


@pytest.mark.parametrize("publisher", PUBLISHERS)
def test_two_scripts_talk_without_settings(start: Start, publisher: str) -> None:
    reader = start(READER.format(""))
    output(start(PUBLISHERS[publisher]))
    assert output(reader) == "[1, 2]"


def test_cookie_and_one_address_connect_two_hosts(start: Start) -> None:
    name = f"hub@127.0.0.1:{free_port()}"
    cookie = f"cookie='{os.urandom(32).hex()}'"
    publisher = f"with zc.Bus('f', {cookie}, topologies=[zc.Static(['{name}'])]) as bus: bus.publish('n', 1)"
    reader = start(READER.format(f"name='{name}', {cookie}"))
    output(start(f"{publisher}\n{publisher}", host="other"))
    assert output(reader) == "[1, 1]"
    assert "NoConnectionError" in start(publisher, host="other").communicate()[1]


def test_equal_arguments_share_a_node_until_the_last_closes(start: Start) -> None:
    source = """
        def new(): return zc.Bus("f", name="camera", topologies=[zc.Local()])
        with new() as first, first.subscribe("n") as messages:
            with new() as second:
                second.publish("n", 1)
            first.publish("n", 2)
            [name] = {messages.get().publisher, messages.get().publisher}
        print(name.split("-")[0], "zmqcluster" in [each.name for each in threading.enumerate()])
    """
    assert output(start(source)) == "camera False"


def test_threads_publish_in_order_with_their_requests(start: Start) -> None:
    server = start("""
        with zc.Bus("f") as bus, bus.subscribe("a") as a, bus.subscribe("b") as b:
            bus.serve("read", lambda topic: [globals()[topic].get(0).value for _ in range(3000)])
            print("ready")
            bus.wait()
    """)
    source = """
        from concurrent.futures import ThreadPoolExecutor
        bus = zc.Bus("f")
        def work(topic):
            for number in range(3000):
                bus.publish(topic, number)
            return bus.request("read", topic, timeout_s=30) == list(range(3000))
        print(list(ThreadPoolExecutor().map(work, "ab")))
    """
    assert output(start(source)) == "[True, True]"
    server.terminate()
    output(server)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("wait", ["zc.Bus('f').wait()", "asyncio.run(zc.AsyncBus('f').wait())"])
def test_wait_handles_signals_only_while_it_waits(start: Start, wait: str, number: int) -> None:
    source = f"""
        def send():
            while signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                time.sleep(0.01)
            os.kill(os.getpid(), {number})
        threading.Thread(target=send).start()
        {wait}
        print(signal.getsignal(signal.SIGTERM).name)
    """
    assert output(start(source)) == "SIG_DFL"


def test_daemon_threads_end_quietly_at_exit(start: Start) -> None:
    source = """
        bus = zc.Bus("f")
        has_read = threading.Event()
        def publish():
            while True:
                bus.publish("n", 1)
        def read():
            with bus.subscribe("n") as messages:
                for _ in messages:
                    has_read.set()
        for work in (publish, read):
            threading.Thread(target=work, daemon=True).start()
        has_read.wait()
    """
    assert output(start(source)) == ""


@pytest.mark.parametrize("run", ["loop.run_until_complete(main())", "in_thread()"])
def test_exit_closes_a_bus_whose_loop_has_not_ended(start: Start, run: str) -> None:
    source = f"""
        loop = asyncio.new_event_loop()
        async def main():
            bus = zc.AsyncBus("f")
            for value in (bytes(8_000_000), b"last"):
                await bus.publish("n", value)
        def in_thread():
            threading.Thread(target=loop.run_forever, daemon=True).start()
            asyncio.run_coroutine_threadsafe(main(), loop).result()
        {run}
    """
    reader = start(READER.format("").replace("messages.get().value", "len(messages.get().value)"))
    output(start(source))
    assert output(reader) == "[8000000, 4]"


def test_what_ends_with_a_loop_is_logged(start: Start) -> None:
    source = """
        bus = zc.AsyncBus("f")
        asyncio.run(bus.serve("length", len))
        asyncio.run(bus.publish("n", 0))
        asyncio.run(bus.close())
        bus = zc.AsyncBus("f")
        asyncio.run(bus.publish("n", 1, retain=True))
        asyncio.run(bus.publish("n", 2))
        asyncio.run(bus.close())
        loop = asyncio.new_event_loop()
        loop.run_until_complete(zc.AsyncBus("f").publish("n", 3))
        loop.close()
    """
    logged = start(source).communicate()[1]
    assert logged.count("starts again without its services and retained values") == 2
    assert "its last messages may be lost" in logged


def test_blocking_bus_is_refused_between_two_runs_of_its_loop(start: Start) -> None:
    source = """
        bus = zc.Bus("f")
        loop = asyncio.new_event_loop()
        loop.run_until_complete(zc.AsyncBus("f").publish("n", 1))
        loop.run_until_complete(asyncio.to_thread(bus.publish, "n", 2))
        bus.publish("n", 3, retain=True)
    """
    assert "UsageError: zc.Bus blocks" in start(source).communicate()[1]


def test_failed_start_raises_each_time(start: Start) -> None:
    source = """
        bus = zc.Bus("f", topologies=["hub@127.0.0.1"])
        for _ in range(20):
            try:
                bus.publish("n", 1)
            except zc.ConfigError:
                print(end="x")
    """
    assert output(start(source)) == "x" * 20


def test_function_can_stop_its_service_and_close_its_bus(start: Start) -> None:
    server = start("""
        with zc.Bus("f") as bus:
            service = bus.serve("once", lambda: service.stop())
            bus.serve("quit", bus.close)
            print("ready")
            bus.wait()
    """)
    assert output(start("bus = zc.Bus('f'); print(bus.request('once'), bus.request('quit'))")) == "None None"
    output(server)


WEB_SERVERS = {
    "gunicorn": """
        from gunicorn.app.wsgiapp import run
        bus = zc.Bus("f")
        bus.publish("other", "the master has a node before it forks")
        def app(environ, start_response):
            bus.publish("n", bus.request("length", environ["PATH_INFO"], timeout_s=30))
            start_response("200 OK", [])
            return []
        sys.argv[1:] = ["--preload", "--workers=2", "--threads=2", f"--bind=fd://{listener.detach()}", "__main__:app"]
        run()
    """,
    "FastAPI": """
        import fastapi, uvicorn
        bus = zc.AsyncBus("f")
        app = fastapi.FastAPI(lifespan=bus)
        @app.get("/")
        async def on_the_loop():
            await bus.publish("n", await bus.request("length", "/", timeout_s=30))
        @app.get("/a")
        def in_a_thread():
            zc.Bus("f").publish("n", 2)
        signal.signal(signal.SIGTERM, lambda *_: None)  # uvicorn raises it again at its end
        uvicorn.Server(uvicorn.Config(app)).run([listener])
    """,
}


@pytest.mark.parametrize("server", WEB_SERVERS)
@pytest.mark.always
def test_web_server_publishes_and_requests(start: Start, server: str) -> None:
    reader = start("""
        with zc.Bus("f") as bus, bus.subscribe("n") as messages:
            bus.serve("length", len)
            print("ready")
            print(sorted(messages.get().value for _ in range(2)))
    """)
    port = free_port()
    listen = f'import socket; listener = socket.create_server(("127.0.0.1", {port})); print("ready")'
    web = start(listen + dedent(WEB_SERVERS[server]))
    for path in ("/", "/a"):
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", path)
            assert connection.getresponse().status == 200
    assert output(reader) == "[1, 2]"
    web.terminate()
    output(web)


def test_ctrl_c_ends_a_read(start: Start) -> None:
    reader = start("signal.signal(signal.SIGINT, signal.default_int_handler)" + dedent(READER.format("")))
    reader.send_signal(signal.SIGINT)
    assert reader.communicate()[1].endswith("KeyboardInterrupt\n")


@pytest.mark.parametrize(
    "run", ["asyncio.run(main())", "zc.run(main)", "asyncio.new_event_loop().run_until_complete(main())"]
)
def test_read_raises_when_the_loop_of_its_node_ends(start: Start, run: str) -> None:
    source = f"""
        subscribed = threading.Event()
        def read():
            with zc.Bus("f") as bus, bus.subscribe("n") as messages:
                subscribed.set()
                try:
                    list(messages)
                except zc.NoConnectionError:
                    print("raised")
        async def main():
            async with zc.AsyncBus("f"):
                threading.Thread(target=read).start()
                await asyncio.to_thread(subscribed.wait)
        {run}
    """
    assert output(start(source)) == "raised"


def test_latest_reader_reads_the_network_after_it_has_computed(start: Start) -> None:
    source = """
        import subprocess
        CAMERA = "import zmqcluster as zc; b = zc.Bus('f'); b.publish('n', 1); input(); b.publish('n', 3); input()"
        async def main():
            async with zc.AsyncBus("f") as bus, bus.subscribe("n", latest=True) as frames, bus.subscribe("n"):
                camera = subprocess.Popen([sys.executable, "-c", CAMERA], stdin=subprocess.PIPE, bufsize=0)
                await frames.get()
                await bus.publish("n", 2)
                camera.stdin.write(b"\\n")
                time.sleep(1)  # it computes
                print((await frames.get()).value)
                await asyncio.to_thread(camera.communicate, b"\\n")
        asyncio.run(main())
    """
    assert output(start(source)) == "3"


# Sends a signal just as the main thread is about to wake the node's loop.
SIGNAL_AT_WAKE = """
    sys.modules["uvloop"] = None  # its functions are compiled, so no handler runs in them

    def on_call(frame, event, _):
        if event == "call" and frame.f_code.co_name == "call_soon_threadsafe":
            sys.setprofile(None)
            signal.raise_signal(signal.SIGTERM)

    def on_signal(*_):
        {handler}
        raise KeyboardInterrupt

    signal.signal(signal.SIGTERM, on_signal)
    bus = zc.Bus("f")
    bus.serve("one", lambda: 1)
    orders = bus.subscribe("orders", queue="packers").__enter__()
    bus.publish("orders", 1)
    orders.get()
    try:
        sys.setprofile(on_call)
        while True:
            {use}
    except KeyboardInterrupt:
        bus.close()
        print("closed")
"""


@pytest.mark.parametrize("handler", ["pass", "bus.close()"])
@pytest.mark.parametrize("use", ["bus.publish('n', 1); time.sleep(0.001)", "bus.request('one')", "orders.get()"])
def test_signal_handler_may_raise_or_use_the_bus_during_a_call(start: Start, use: str, handler: str) -> None:
    assert output(start(SIGNAL_AT_WAKE.format(use=use, handler=handler))) == "closed"


def test_refused_value_is_freed_without_the_garbage_collector(start: Start) -> None:
    """The node refuses it, and the error comes back in a future. An idle program may never collect a cycle."""
    program = start("""
        import dataclasses, gc, weakref

        @dataclasses.dataclass
        class Frame:
            pixels: bytes

        def new_frame():
            return alive.setdefault("frame", Frame(bytes(17 * 2**20)))

        async def publish(bus, frame):
            await bus.publish("t", frame, retain=True)

        async def main():
            async with zc.AsyncBus("f") as bus:
                try:
                    await publish(bus, new_frame())
                except zc.UsageError:
                    print("refused")
                await bus.publish("t", 1, retain=True)
                print(list(alive))

        alive = weakref.WeakValueDictionary()
        gc.disable()
        with zc.Bus("f") as bus:
            try:
                bus.publish("t", new_frame(), retain=True)
            except zc.UsageError:
                print("refused")
            bus.publish("t", 1, retain=True)  # the node's thread has let go of the first
            print(list(alive))
        asyncio.run(main())
    """)
    assert output(program).split() == ["refused", "[]", "refused", "[]"]


def test_message_behind_a_change_of_the_links_has_a_later_time_than_that(start):
    """Both messages are in one batch. If a session is lost in between, the time decides whether its node gets a gap."""
    program = start("""
        import threading, time
        from zmqcluster.cluster.pubsub.topics import Topics

        changed_s = []
        find_sinks = Topics.find_sinks

        def change_links(topics, topic):
            if topic == "first":
                topics.driver.publishing.on_links_changed()
                changed_s.append(time.monotonic())
            return find_sinks(topics, topic)

        Topics.find_sinks = change_links
        with zc.Bus("f") as bus:
            attachment = bus._lifetime.current
            is_queued = threading.Event()
            attachment.portal.call_soon(is_queued.wait)
            bus.publish("first", 1)
            bus.publish("second", 2)
            is_queued.set()
            bus.unretain("other")  # it returns behind them
            topics = attachment.endpoint.topics
            _, second = topics.driver.publishing.histories.of(topics.scope).all_entries()
            print(second.routed_s >= changed_s[0])
    """)
    assert output(program) == "True"
