"""The stop of real programs with a Bus: beside threads, clients, and programs that are blocked, suspended or dead."""

import re
import signal

import pytest

from tests.support.bus.scripts import output

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("end", ["pass", "bus.close()"])
@pytest.mark.parametrize(
    ("kind", "complaint"), [("def", "the service 'hang' stops before"), ("async def", "its loop is blocked at")]
)
def test_shutdown_s_ends_a_program_whose_function_hangs(start, kind, complaint, end):
    """Its alarm would end it before the default deadline."""
    source = f"""
        import contextlib
        has_begun = threading.Event()
        {kind} hang():
            has_begun.set()
            time.sleep(600)
        def ask():
            with contextlib.suppress(zc.ClusterError):
                bus.request("hang", timeout_s=None)
        bus = zc.Bus("f", shutdown_s=0.5)
        bus.serve("hang", hang)
        threading.Thread(target=ask, daemon=True).start()
        has_begun.wait()
        with contextlib.suppress(zc.NoConnectionError):
            {end}
    """
    program = start(source)
    logged = program.communicate()[1]
    assert program.returncode == 0
    assert logged.count("the node is abandoned") <= 1
    assert complaint in logged


CONSUME = """
    has_begun = threading.Event()
    def consume(orders):
        for order in orders:
            has_begun.set()
            while orders._reader is not None and not orders._reader.block.backlog.is_closed:
                time.sleep(0.01)
            time.sleep(0.3)  # the work that remains when the stop begins
            print("packed")
    def subscribe_and_consume():
        with bus.subscribe("orders", queue="packers") as orders:
            bus.publish("orders", 1)
            consume(orders)
    bus = zc.Bus("f")
"""
ENDS = {
    "exit": "threading.Thread(target=subscribe_and_consume, daemon=True).start(); has_begun.wait()",
    "close": "threading.Thread(target=subscribe_and_consume, daemon=True).start(); has_begun.wait(); bus.close()",
    "end of the block": """with bus.subscribe("orders", queue="packers") as orders:
        bus.publish("orders", 1)
        threading.Thread(target=consume, args=(orders,), daemon=True).start()
        has_begun.wait()""",
}


@pytest.mark.parametrize("end", ENDS)
def test_stop_waits_for_the_message_that_another_thread_handles(start, end):
    printed, logged = start(f"{CONSUME}    {ENDS[end]}").communicate()
    assert printed == "packed\n"
    assert "gap" not in logged


def test_signal_handler_that_closes_and_exits_in_mid_message_is_a_gap(start):
    leaving = start("""
        signal.signal(signal.SIGTERM, lambda *_: (bus.close(), sys.exit()))
        with zc.Bus("f") as bus, bus.subscribe("orders", queue="packers") as orders:
            bus.publish("orders", 1)
            bus.publish("orders", 2)
            for order in orders:
                print("ready")
                time.sleep(40)
    """)
    other = start("""
        gaps = []
        with zc.Bus("f") as bus, bus.subscribe("orders", queue="packers", on_lagged=gaps.append) as orders:
            bus.subscribers("orders", min_count=2, timeout_s=20)
            print("ready")
            print(orders.get(20).value)
            while not gaps:
                try:
                    orders.get(0.05)
                except TimeoutError:
                    pass
            print(gaps[0].cause)
    """)
    leaving.terminate()
    assert output(other).split() == ["2", "lost"]


def test_bus_outlives_the_client_that_has_started_the_thread(start):
    source = """
        client = zc.client(zc.PubSub("other"))
        client.start()
        with zc.Bus("f", name="camera") as bus, bus.subscribe("n") as messages:
            client.stop()
            bus.publish("n", 1)
            print(messages.get().value)
        print("zmqcluster" in [each.name for each in threading.enumerate()])
    """
    assert output(start(source)).split() == ["1", "False"]


def test_process_of_a_background_publishes_while_the_program_exits(start):
    reader = start("""
        with zc.Bus("f") as bus, bus.subscribe("n") as messages:
            print("ready")
            print(messages.get().value)
    """)
    source = """
        class Till(zc.GenServer):
            def init(self):
                zc.trap_exits()
            def terminate(self, reason):
                bus.publish("n", "closed")
        class Shop(zc.Supervisor):
            children = [Till]
        shop = zc.Background(Shop)
        bus = zc.Bus("f", name="shop")
        bus.publish("other", 1)
        shop.start()
    """
    output(start(source))
    assert output(reader) == "closed"


@pytest.mark.parametrize(
    ("module", "test", "advice"),
    [("gevent.monkey", "is_module_patched", "queue=False"), ("eventlet.patcher", "is_monkey_patched", "thread=False")],
)
def test_green_threads_are_refused_with_advice(start, module, test, advice):
    source = f"""
        import types
        sys.modules["{module}"] = types.SimpleNamespace({test}=lambda name: name.startswith("thread"))
        zc.Bus("f").publish("n", 1)
    """
    error = start(source).communicate()[1].splitlines()[-1]
    assert f"UsageError: {module.partition('.')[0]} has replaced the threads" in error
    assert advice in error


def test_service_does_not_use_the_queue_class_of_gevent(start):
    source = """
        import queue, types
        originals = {("queue", "SimpleQueue"): queue.SimpleQueue}
        sys.modules["gevent.monkey"] = types.SimpleNamespace(
            is_module_patched=lambda name: name == "queue", get_original=lambda *key: originals[key]
        )
        class Unusable(queue.SimpleQueue):
            def get(self, *_, **__):
                threading.Event().wait()
        queue.SimpleQueue = Unusable
        with zc.Bus("f") as bus:
            bus.serve("length", len)
            print(bus.request("length", "ab", timeout_s=20))
    """
    assert output(start(source)) == "2"


SUBSCRIBER = """
    with zc.Bus("{}") as bus, bus.subscribe("n"):
        print("ready")
        bus.wait()
"""


@pytest.mark.parametrize(("number", "outcome"), [(signal.SIGKILL, "closed"), (signal.SIGSTOP, "raised")])
def test_block_raises_for_a_lost_subscriber_of_its_host_only_if_that_is_alive(start, number, outcome):
    subscriber = start(SUBSCRIBER.format("f"))
    source = f"""
        async def has_peers():
            return bool(zc.nodes())
        def wait_until_peers(expected):
            while bus.request("has_peers", timeout_s=30) != expected:
                time.sleep(0.05)
        try:
            with zc.Bus("f", shutdown_s=1) as bus:
                bus.serve("has_peers", has_peers)
                wait_until_peers(True)
                os.kill({subscriber.pid}, {number})
                wait_until_peers(False)
                bus.publish("n", 1)
            print("closed")
        except zc.NoConnectionError:
            print("raised")
    """
    assert start(source).communicate()[0].strip() == outcome


@pytest.mark.parametrize(("scope", "is_awaited"), [("other", False), ("f", True)])
def test_script_waits_for_a_suspended_program_only_in_its_scope(start, scope, is_awaited):
    start(SUBSCRIBER.format(scope)).send_signal(signal.SIGSTOP)
    source = """
        import zmqcluster.runtime.lifecycle.shutdown
        zmqcluster.runtime.lifecycle.shutdown.REPORT_S = 0  # so it logs each wait at once
        with zc.Bus("f", shutdown_s=1, timing=zc.Timing.wan()) as bus:
            bus.publish("n", 1)
    """
    assert ("waiting for the broadcasts" in start(source).communicate()[1]) == is_awaited


def test_signal_handler_that_interrupts_the_start_publishes_and_closes(start):
    reader = start("""
        with zc.Bus("f") as bus, bus.subscribe("n") as messages:
            print("ready")
            print(messages.get().value)
    """)
    source = """
        def on_signal(*_):
            bus.publish("n", "bye")
            try:
                bus.request("any")
            except zc.UsageError:
                print("refused")
            bus.close()
        def start_with_signal(thread):
            threading.Thread.start = start_thread
            start_thread(thread)
            signal.raise_signal(signal.SIGTERM)
        signal.signal(signal.SIGTERM, on_signal)
        start_thread, threading.Thread.start = threading.Thread.start, start_with_signal
        bus = zc.Bus("f")
        bus.wait()
    """
    assert output(start(source)) == "refused"
    assert output(reader) == "bye"


def test_nodes_on_a_blocked_loop_share_the_deadline_of_the_exit(start):
    source = """
        from zmqcluster.program.host import node_host
        limits_s = []
        def waits_for_stop(find_loop, limit_s):
            limits_s.append(limit_s)
            yield limit_s
        atexit.register(lambda: print(len(limits_s), sum(limits_s) <= 0.5))
        is_blocked = threading.Event()
        def block():
            is_blocked.set()
            time.sleep(600)
        buses = [zc.Bus("f", name=name, shutdown_s=0.5) for name in ("a", "b")]
        for bus in buses:
            bus.publish("n", 1)
        node_host.waits_for_stop = waits_for_stop
        bus._lifetime.current.portal.call_soon(block)
        is_blocked.wait()
    """
    assert start(source).communicate()[0].split() == ["2", "True"]


ENDLESS_WORK = """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    def tokens():
        try:
            while True:
                yield "token"
                time.sleep(0.05)
        finally:
            print("closed")
    def hang():
        print("begun")
        time.sleep(600)
"""
SERVERS = {
    "Bus": """
    with zc.Bus("f") as bus:
        bus.serve("tokens", tokens)
        bus.serve("hang", hang)
        bus.wait()
    """,
    "AsyncBus": """
    async def main():
        async with zc.AsyncBus("f") as bus:
            await bus.serve("tokens", tokens)
            await bus.serve("hang", hang)
            await bus.wait()
    asyncio.run(main())
    """,
}
CALLER = """
    with zc.Bus("f") as bus, bus.stream("tokens", timeout_s=None) as tokens:
        next(tokens)
        for wait in (lambda: bus.request("hang", timeout_s=None), lambda: list(tokens)):
            try:
                wait()
            except zc.ClusterError:
                print("failed")
"""


@pytest.mark.parametrize("kind", SERVERS)
def test_second_ctrl_c_cuts_streams_and_requests_off(start, kind):
    """The server's alarm would end it before the deadline."""
    server = start(ENDLESS_WORK + SERVERS[kind])
    caller = start(CALLER)
    assert server.stdout.readline() == "begun\n"
    server.send_signal(signal.SIGINT)
    assert "waiting for the service 'tokens'" in server.stderr.readline()
    server.send_signal(signal.SIGINT)
    assert server.wait() != -signal.SIGALRM
    if kind == "Bus":  # asyncio.run cancels the task that would wait for the generator's thread
        assert server.stdout.read() == "closed\n"
    assert output(caller).split() == ["failed", "failed"]


@pytest.mark.parametrize("late", ["atexit.register(use)", "threading.Thread(target=use_after_main).start()"])
def test_first_use_after_the_main_thread_works(start, late):
    source = f"""
        def use():
            with zc.Bus("f") as bus:
                bus.publish("n", 1)
            print("sent")
        def use_after_main():
            threading.main_thread().join()
            use()
        {late}
    """
    printed, logged = start(source).communicate()
    assert printed == "sent\n", logged


def test_import_at_the_first_consume_is_not_blamed_on_its_caller(start, tmp_path):
    source = f"""
        import logging
        logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s", stream=sys.stdout)
        def slow_disk(event, arguments):
            if event == "import" and arguments[0] == "zmqcluster.bus.stored_queues.planner":
                time.sleep(2)
        sys.addaudithook(slow_disk)
        async def main():
            async with zc.AsyncBus("f", store="{tmp_path}/f.db") as bus:
                await bus.consume("t", repr, queue="q")
                await asyncio.sleep(0.3)
        asyncio.run(main())
    """
    printed = output(start(source))
    assert re.search(r"INFO .* has imported a part of itself", printed), printed
    assert "asyncio.to_thread" not in printed
