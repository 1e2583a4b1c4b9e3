"""A handler of logging publishes its records, wherever they arise, in real programs."""

import re
from textwrap import dedent

import pytest

from tests.support.bus.scripts import output
from tests.support.readme import ROOT

pytestmark = pytest.mark.cluster

HANDLER = """
    import logging
    class BusHandler(logging.Handler):
        def emit(self, record):
            bus.publish("logs." + record.name.partition(".")[0], record.getMessage())
    logging.basicConfig(level=logging.DEBUG, handlers=[BusHandler()])
    log = logging.getLogger("app")
"""
READER = """
    seen = []
    with zc.Bus("f") as bus, bus.subscribe("logs.app", on_lagged=lambda gap: seen.append(-gap.count)) as records:
        print("ready")
        while seen[-1:] != ["end"]:
            seen.append(records.get().value)
    print(seen)
"""
PROGRAMS = {
    "first record starts the bus": "bus = zc.Bus('f'); log.info('one'); log.info('end')",
    "without uvloop": "sys.modules['uvloop'] = None; bus = zc.Bus('f'); log.info('one'); log.info('end')",
    "during the start in another thread": """
        bus = zc.Bus("f")
        threading.Thread(target=bus.publish, args=("other", 1)).start()
        log.info("one")
        log.info("end")
    """,
    "on the node's thread": """
        async def work():
            log.info("one")
        with zc.Bus("f") as bus:
            bus.serve("work", work)
            bus.request("work", timeout_s=30)
            log.info("end")
    """,
    "in a function that the close waits for": """
        async def work():
            log.info("one")
            bus.close()
            await asyncio.sleep(0.1)
            log.info("end")
        with zc.Bus("f") as bus:
            bus.serve("work", work)
            bus.request("work", timeout_s=30)
    """,
    "beside an AsyncBus": """
        bus = zc.Bus("f")
        async def main():
            async with zc.AsyncBus("f"):
                log.info("one")
            log.info("end")
        asyncio.run(main())
    """,
    "in zc.run": """
        bus = zc.Bus("f")
        async def main():
            log.info("one")
            log.info("end")
        zc.run(main, name="app@127.0.0.1", topologies=[zc.Local()])
    """,
    "in the cleanup of a process at the node's stop": """
        async def work():
            try:
                await zc.forever()
            finally:
                log.info("one")
                await asyncio.sleep(0.01)
                log.info("end")
        async def main():
            zc.spawn(work)
            await asyncio.sleep(0)
        zc.run(main, name="app@127.0.0.1", topologies=[zc.Local()])
    """,
    "in an exit handler": "bus = zc.Bus('f'); atexit.register(log.info, 'end'); log.info('one')",
}


def with_handler(source):
    return "bus = zc.Bus('f')\n" + dedent(HANDLER) + dedent(source)


@pytest.mark.parametrize("case", PROGRAMS)
def test_records_arrive_and_the_program_ends(start, case):
    reader = start(READER)
    output(start(with_handler(PROGRAMS[case])))
    assert output(reader) == "['one', 'end']"


def test_handler_of_the_guide(start):
    section = (ROOT / "docs/bus/guide.md").read_text(encoding="utf-8").split("## Logging over the bus")[1]
    reader = start("""
        with zc.Bus("factory") as bus, bus.subscribe("logs.WARNING") as records:
            print("ready")
            while "oven" not in (text := records.get().value):
                pass
            print(text)
    """)
    output(start(re.search(r"```python program\n(.*?)```", section, re.DOTALL)[1]))
    assert output(reader) == "WARNING:root:the oven is too hot"


def test_full_outbox_drops_records_with_a_gap_in_their_place(start):
    """The node's loop is blocked during the flood, and logs before it sends the outbox."""
    source = """
        import zmqcluster.bus.outbox
        zmqcluster.bus.outbox.RESERVE_MAX = 2000
        is_blocked, may_continue = threading.Event(), threading.Event()
        async def block():
            is_blocked.set()
            may_continue.wait()
            logging.getLogger("service").info("continues")
        bus.serve("block", block)
        logging.getLogger("zmqcluster").setLevel(logging.ERROR)
        request = threading.Thread(target=bus.request, args=("block",), kwargs={"timeout_s": 30})
        request.start()
        is_blocked.wait()
        for number in range(3000):
            log.info("%d", number)
        may_continue.set()
        request.join()
        bus.unretain("other")  # it returns behind the gap, which ends when the outbox is sent
        log.info("end")
    """
    reader = start(READER)
    output(start(with_handler(source)))
    assert output(reader) == str([*map(str, range(2000)), -1000, "end"])


def test_record_that_the_bus_cannot_take_goes_to_stderr(start):
    source = """
        with bus:
            log.info("sent")
        log.info("after the block")
        bus = zc.Bus("f", topologies=["no topology"])
        log.info("before a start that fails")
    """
    logged = start(with_handler(source)).communicate()[1]
    assert logged.startswith("after the block\nBus('f') has ended before")
    assert "no topology" in logged
    assert "Traceback" not in logged


def test_warning_of_a_skipped_record_does_not_feed_itself_forever(start):
    source = """
        with bus, bus.subscribe("logs.zmqcluster", int) as numbers:
            bus.publish("logs.zmqcluster", "no number")
            while True:
                rejected_count = numbers._reader.block.backlog.rejected_count
                try:
                    numbers.get(timeout_s=0.2)
                except TimeoutError:
                    if 0 < rejected_count == numbers._reader.block.backlog.rejected_count:
                        break
    """
    output(start(with_handler(source)))


def test_open_bus_publishes_on_the_loop_of_its_node(start):
    source = """
        async def work():
            for number in range(3000):
                bus.publish("n", number, retain=number == 0)
        with zc.Bus("f") as bus, bus.subscribe("n") as numbers:
            bus.serve("work", work)
            bus.request("work", timeout_s=30)
            print([numbers.get().value for _ in range(3000)] == list(range(3000)))
    """
    assert output(start(source)) == "True"


def test_fork_after_the_first_record_waits_for_the_start(start):
    """The start imports modules in the node's thread, and a child could not finish those imports."""
    source = """
        log.info("one")
        attachment = bus._lifetime.current
        if os.fork() == 0:
            print(attachment.was_opened)
            signal.alarm(30)
            bus.publish("n", 1)
            os._exit(0)
        print(os.wait()[1])
    """
    assert output(start(with_handler(source))).split() == ["True", "0"]


@pytest.mark.parametrize(("module", "outcome"), [("loguru._logger", "raised"), ("loguru._handler", "not waited")])
def test_only_a_sink_of_loguru_does_not_wait(start, module, outcome):
    """``@logger.catch`` is a function of the first module. A publisher that waits learns that the start has failed."""
    source = f"""
        bus = zc.Bus("f", topologies=["no topology"])
        try:
            exec("bus.publish('n', 1)", {{"__name__": "{module}", "bus": bus}})
            print("not waited")
        except zc.ConfigError:
            print("raised")
    """
    assert start(source).communicate()[0].strip() == outcome


WAITING_HANDLER = """
    import logging
    class Waiting(logging.Handler):
        def emit(self, record):
            send(record.name)
            print(record.name)
    logging.basicConfig(level=logging.DEBUG, handlers=[Waiting()])
    logging.getLogger("app").info("first")
"""


@pytest.mark.parametrize("has_uvloop", [True, False])
def test_handler_that_enqueues_gets_the_records_of_the_start(start, tmp_path, has_uvloop):
    source = f"""
        if not {has_uvloop}:
            sys.modules["uvloop"] = None  # asyncio's own loop logs its creation
        bus = zc.Bus("f", store="{tmp_path}/audit.db")
        send = lambda name: bus.enqueue("log", name, timeout_s=30)
    """
    names = start(dedent(source) + dedent(WAITING_HANDLER)).communicate()[0].split()
    assert names[0] == "app"
    assert "zmqcluster.discovery" in names


def test_handler_that_sends_to_a_group_of_channels(start):
    pytest.importorskip("channels")
    source = """
        from asgiref.sync import async_to_sync
        from zmqcluster.adapters.channels import ChannelLayer
        layer = ChannelLayer("site")
        send = lambda name: async_to_sync(layer.group_send)("log", {"name": name})
    """
    program = start(dedent(source) + dedent(WAITING_HANDLER).replace("DEBUG", "INFO"))
    names = program.communicate()[0].split()
    assert (program.returncode, names[0]) == (0, "app")
    assert "zmqcluster.discovery" in names


def test_handler_that_raises_or_is_slow_neither_harms_the_node_nor_loses_records(start):
    source = """
        import logging
        may_continue = threading.Event()
        class Faulty(logging.Handler):
            def emit(self, record):
                may_continue.wait()
                if record.getMessage() == "1":
                    raise OSError("planted")
                print(record.getMessage())
        logging.basicConfig(handlers=[Faulty()])
        async def work():
            for number in range(3):
                logging.getLogger("zmqcluster.bus").warning("%d", number)
        with zc.Bus("f") as bus:
            bus.serve("work", work)
            bus.request("work", timeout_s=30)
            may_continue.set()
    """
    printed, logged = start(source).communicate()
    assert printed.split()[:2] == ["0", "2"]
    assert "OSError: planted\n1\n" in logged


def test_only_handlers_that_may_wait_for_the_node_cost_a_thread(start, tmp_path):
    source = f"""
        import logging, logging.handlers
        from zmqcluster.program.host.log_relay import LOG_RELAY
        log = logging.getLogger("zmqcluster.bus")
        log.addFilter(lambda record: print(threading.current_thread().name))
        logging.basicConfig(handlers=[logging.StreamHandler(), logging.FileHandler("{tmp_path}/log")])
        class OwnHandler(logging.StreamHandler):
            pass
        class OwnStream:
            pass
        async def work():
            log.warning("anything")
        with zc.Bus("f") as bus:
            bus.serve("work", work)
            for handler in (
                logging.NullHandler(),
                OwnHandler(),
                logging.StreamHandler(OwnStream()),
                logging.handlers.MemoryHandler(1),
            ):
                logging.root.addHandler(handler)
                bus.request("work", timeout_s=30)
                LOG_RELAY.flush()
                logging.root.removeHandler(handler)
    """
    assert start(source).communicate()[0].split() == ["zmqcluster", *["zmqcluster-log"] * 3]


def test_records_that_still_wait_for_a_handler_at_the_exit_go_to_stderr(start):
    source = """
        import logging
        from zmqcluster.program.host.log_relay import LogRelay
        LogRelay.flush.__defaults__ = (0.1,)
        class Stuck(logging.Handler):
            def handle(self, record):
                threading.Event().wait()
        logging.basicConfig(handlers=[Stuck()])
        async def work():
            for number in range(3):
                logging.getLogger("zmqcluster.bus").warning("record %d", number)
        bus = zc.Bus("f")
        bus.serve("work", work)
        bus.request("work", timeout_s=30)
    """
    assert "record 1\nrecord 2\n" in start(source).communicate()[1]


def test_handler_casts_and_broadcasts_a_crash_report(start):
    """One of its sends fails, which costs neither the later sends nor another record."""
    source = """
        import contextlib, logging, queue
        received = queue.SimpleQueue()
        news, groups = zc.PubSub("news"), zc.Groups("teams")
        class Alerts(zc.GenServer):
            def init(self):
                news.subscribe("alerts")
                groups.join("on call")
            @zc.cast
            def report(self, text):
                received.put(text)
            def handle_cast(self, request):
                received.put(request)
            def handle_info(self, message):
                received.put(message)
        class Oven(zc.GenServer):
            @zc.call
            def heat(self):
                raise ZeroDivisionError
        class AlertHandler(logging.Handler):
            def emit(self, record):
                if record.name == "zmqcluster.gen_server":
                    zc.send("nobody", "lost")
                    Alerts.at("alerts").report("method")
                    Alerts.at("alerts").report(text="keyword")
                    zc.cast("alerts", "cast")
                    zc.send("alerts", "send")
                    news.broadcast("alerts", "topic")
                    news.local_broadcast("alerts", "local-topic")
                    groups.broadcast("on call", "group")
                    groups.local_broadcast("on call", "local-group")
        logging.getLogger("zmqcluster").addHandler(AlertHandler(logging.ERROR))
        servers = [zc.ChildSpec("alerts", Alerts, name="alerts"), zc.ChildSpec("oven", Oven, name="oven")]
        with zc.Background([news, groups, *servers]) as node:
            with contextlib.suppress(zc.ServerExited):
                node.run(Oven.at("oven").heat)
            print(*[received.get() for _ in range(8)])
    """
    printed, logged = start(source).communicate()
    assert printed == "method keyword cast send topic local-topic group local-group\n", logged
    assert logged.count("Traceback") == 1 and "NotRegistered" in logged
