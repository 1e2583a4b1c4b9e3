"""A Bus and durable workers in one real program, in each arrangement of their nodes."""

from textwrap import dedent, indent

import pytest

from tests.support.bus.scripts import output, scripts

pytestmark = pytest.mark.cluster

HEAD = """
os.environ["ZMQCLUSTER_STORE"] = os.environ["HOME"] + "/store.db"
from tests.support.bus.with_workers import *
background = zc.Background(meters, **NODE)
"""


def in_main(body, run="asyncio.run(main())"):
    return f"async def main():\n{indent(dedent(body), '    ')}\n{run}"


def in_node(body):
    return in_main(f"await zc.Supervisor.start_link([meters])\n{body}", "zc.run(main, **NODE)")


WITH_HUB = {
    "Bus, client": "with client, zc.Bus('f') as bus: check(bus)",
    "client, Bus": "client.start(); check(zc.Bus('f'), is_direct=True)",
    "client, named Bus": "client.start(); check(zc.Bus('f', name='own'))",
    "AsyncBus, client": in_main("async with zc.AsyncBus('f') as bus: await acheck(bus)"),
    "client, AsyncBus": in_main("client.start()\nasync with zc.AsyncBus('f') as bus: await acheck(bus)"),
    "AsyncBus, block of client": in_main("async with zc.AsyncBus('f') as bus, client: await acheck(bus)"),
    "block of client, AsyncBus": in_main("async with client, zc.AsyncBus('f') as bus: await acheck(bus)"),
    "block of client, Bus": in_main("async with client: await asyncio.to_thread(check, zc.Bus('f'))"),
    "run, AsyncBus, block of client": in_main(
        "async with zc.AsyncBus('f') as bus, client: await acheck(bus)", "zc.run(main, **NODE)"
    ),
}
ALONE = {
    "Bus, Background": "with background, zc.Bus('f') as bus: check(bus, background)",
    "Background, Bus": "background.start(); check(zc.Bus('f'), background, is_direct=True)",
    "Background, named Bus, client": "background.start(); check(zc.Bus('f', name='own'))",
    "AsyncBus, Background": in_main("async with zc.AsyncBus('f') as bus: await acheck(bus, background)"),
    "Background, AsyncBus": in_main(
        "background.start()\nasync with zc.AsyncBus('f') as bus: await acheck(bus, background)"
    ),
    "AsyncBus, running": in_main("async with zc.AsyncBus('f') as bus, zc.running(meters, **NODE): await acheck(bus)"),
    "running, AsyncBus": in_main("async with zc.running([meters], **NODE), zc.AsyncBus('f') as bus: await acheck(bus)"),
    "run, AsyncBus": in_node("async with zc.AsyncBus('f') as bus: await acheck(bus, is_direct=True)"),
    "run, named AsyncBus": in_node("async with zc.AsyncBus('f', name='own') as bus: await acheck(bus)"),
    "run, Bus": in_node("await asyncio.to_thread(check, zc.Bus('f'))"),
}


@pytest.fixture(scope="module")
def start_with_hub(tmp_path_factory):
    with scripts(tmp_path_factory.mktemp("hub")) as start:
        start(HEAD + 'signal.alarm(600); print("ready"); zc.run(meters, name="hub@127.0.0.1", topologies=[zc.Local()])')
        yield start


@pytest.mark.always
@pytest.mark.parametrize("order", WITH_HUB)
def test_bus_and_workers_of_another_program_use_each_other(start_with_hub, order):
    assert output(start_with_hub(HEAD + WITH_HUB[order])) == "[7, 7, 7]"


@pytest.mark.parametrize("order", ALONE)
def test_bus_and_workers_of_one_program_use_each_other(start, order):
    assert output(start(HEAD + ALONE[order])) == "[7, 7, 7]"


FINISHING = """
from zmqcluster.runtime.lifecycle.first_process import is_stopping
has_begun = threading.Event()
async def get_during_stop():
    has_begun.set()
    while not is_stopping():
        await asyncio.sleep(0.01)
    return await get()
def handle(_):
    print(cluster.run(get_during_stop), cluster.run(get), cluster.run(zc.node) is node)
bus = zc.Bus("f")
bus.on("n", handle)
node = cluster.run(zc.node)
bus.publish("n", 1)
has_begun.wait()
"""
STOPS = {
    "exit, Bus first": FINISHING,
    "exit, service": FINISHING.replace("bus.on(", "bus.serve(").replace(
        'bus.publish("n", 1)', 'threading.Thread(target=bus.request, args=("n", 1), daemon=True).start()'
    ),
    "exit, Bus last": f"cluster.start(){FINISHING}",
    "stop, Bus last": f"cluster.start(){FINISHING}cluster.stop()",
}


@pytest.mark.parametrize("stop", STOPS)
def test_finishing_handler_can_use_a_client(start_with_hub, stop):
    assert output(start_with_hub(f"{HEAD}cluster = client\n{STOPS[stop]}")) == "7 7 True"


@pytest.mark.parametrize("stop", STOPS)
def test_finishing_handler_can_use_a_background(start, stop):
    assert output(start(f"{HEAD}cluster = background\n{STOPS[stop]}")) == "7 7 True"


def test_finishing_handler_can_call_a_worker_at_the_end_of_its_loop(start):
    source = """
        from zmqcluster.runtime.lifecycle.first_process import is_stopping
        has_begun = asyncio.Event()
        async def handle(_):
            has_begun.set()
            while not await background.arun(is_stopping):
                await asyncio.sleep(0.01)
            print(await background.arun(get))
        bus = zc.AsyncBus("f")
        await bus.on("n", handle)
        await background.arun(zc.node)
        endless = asyncio.create_task(background.arun(asyncio.Event().wait))  # it must not hold up the end
        await bus.publish("n", 1)
        await has_begun.wait()
    """
    assert output(start(HEAD + in_main(source))) == "7"


def test_handler_gets_what_a_background_publishes_at_the_exit(start):
    source = """
        bus = zc.Bus("f")
        bus.on("audit", lambda message: print(message.value))
        class Last(zc.GenServer):
            def init(self):
                zc.trap_exits()
            async def terminate(self, reason):
                await asyncio.to_thread(bus.publish, "audit", "stopped")
        zc.Background([meters, Last], **NODE).start()
    """
    assert output(start(HEAD + dedent(source))) == "stopped"


def test_background_does_not_wait_for_a_handler_that_waits_for_its_end(start):
    source = """
        bus = zc.Bus("f")
        has_begun = threading.Event()
        def handle(_):
            has_begun.set()
            print(cluster.run(len, "abc"))
        class Last(zc.GenServer):
            def init(self):
                zc.trap_exits()
            async def terminate(self, reason):
                if not has_begun.is_set():
                    await asyncio.to_thread(bus.publish, "audit", "stopped")
                    await asyncio.to_thread(has_begun.wait)
        bus.on("audit", handle)
        cluster = zc.Background([meters, Last], **NODE)
        cluster.start()
    """
    assert output(start(HEAD + dedent(source))) == "3"


def test_handlers_hear_other_programs_until_the_steps_have_finished(start):
    start('bus = zc.Bus("f"); bus.on("ask", lambda _: bus.publish("answer", 1)); print("ready"); bus.wait()')
    source = """
        from zmqcluster.runtime.lifecycle.first_process import is_stopping
        has_begun = threading.Event()
        answers = queue.Queue()
        def ask_during_stop():
            has_begun.set()
            while not cluster.run(is_stopping):
                time.sleep(0.01)
            bus.on("answer", answers.put)
            bus.publish("ask", 1)
            print(answers.get().value, answers.get().value)
        class Asker(zc.GenServer, durable="askers"):
            @zc.call
            def begin(self) -> str:
                return self.work.start()
            @zc.job
            async def work(asker) -> None:
                await zc.step("ask", ask_during_stop)
        askers = zc.Workers(Asker)
        bus = zc.Bus("f")
        bus.on("answer", answers.put)
        cluster = zc.Background(askers, **NODE)
        cluster.run(askers["a"].begin)
        has_begun.wait()
    """
    assert output(start(HEAD + dedent(source))) == "1 1"


def test_further_bus_in_a_function_has_the_peers_of_the_first(start):
    """The node with the workers has no name, and so no peers."""
    source = """
        results = asyncio.Queue()
        async def relay(_):
            async with zc.AsyncBus("f") as further:
                results.put_nowait(await further.request("length", "abc") + await client.arun(get))
        async with zc.AsyncBus("f") as bus:
            await bus.serve("length", len)
            await bus.serve("relay", relay)
            await bus.on("n", relay)
            async with zc.running(meters):
                await bus.request("relay", 0, timeout_s=20)
                await bus.publish("n", 1)
                await bus.publish("n", 2)
                print([await results.get() for _ in range(3)])
    """
    assert output(start(HEAD + in_main(source))) == "[10, 10, 10]"


def test_service_keeps_its_own_servers_beside_a_node_with_workers(start):
    source = """
        class Cache(zc.GenServer):
            @zc.call
            def get(self):
                return 5
        caches = []
        async def read():
            if not caches:
                caches.append(await Cache.start())
            return await caches[0].get()
        async with zc.AsyncBus("f") as bus:
            await bus.serve("read", read)
            before = await bus.request("read")
            async with zc.running(meters):
                print(before, await bus.request("read"))
    """
    assert output(start(HEAD + in_main(source))) == "5 5"


SERVE = "bus = zc.Bus('f'); bus.serve('s', main); bus.request('s')"
REFUSED = {  # each advice is a row of the tables above
    "run in an async service": (in_main("client.run(get)", SERVE), "as in await arun"),
    "direct call before the start": (in_main("await get()", SERVE), "write await cluster.arun"),
    "direct call from the node of a Bus": (
        in_main("await background.arun(get); await get()", SERVE),
        "write await cluster.arun",
    ),
    "start on the loop": (in_main("async with zc.AsyncBus('f'): client.start()"), "write await arun"),
    "Bus, run": ("with zc.Bus('f'): zc.run(meters)", "zc.Background in place of zc.run"),
    "Bus, block of client": (in_main("with zc.Bus('f'):\n async with client: pass"), "without `async with client`"),
    "run without workers, client": (in_main("await client.arun(get)", "zc.run(main)"), "Give all Workers to the first"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_impossible_arrangement_is_refused_with_advice(start, case):
    source, advice = REFUSED[case]
    assert advice in start(HEAD + source).communicate()[1]
