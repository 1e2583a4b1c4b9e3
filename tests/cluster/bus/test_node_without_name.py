"""A Bus in a program whose node has no name, and so no network."""

import pytest

from tests.support.bus.scripts import output

pytestmark = pytest.mark.cluster

DESK = """
    with zc.Bus("market", cluster={cluster!r}) as bus, bus.subscribe("orders") as orders:
        print("ready")
        print(orders.get().value)
"""
FEED = """
bus = zc.AsyncBus("market")

class Feed(zc.GenServer):
    async def init(self):
        await bus.publish("orders", "tea")

async def in_block():
    async with bus:
        await bus.publish("orders", "tea")

async def beside_node():
    async with zc.running():
        await in_block()
"""
RUNS = {
    "block": "zc.run(in_block)",
    "server": "zc.run(Feed.start)",
    "running": "asyncio.run(beside_node())",
    "Background": "with zc.Background() as node:\n node.start()\n zc.Bus('market').publish('orders', 'tea')",
}


@pytest.mark.parametrize("run", RUNS)
def test_bus_reaches_the_other_programs(start, run):
    desk = start(DESK.format(cluster="zmqcluster"))
    assert start(FEED + RUNS[run]).communicate() == ("", "")
    assert output(desk) == "tea"


def test_bus_has_the_settings_of_the_program(start):
    desk = start(DESK.format(cluster="exchange"))
    source = """
        async def main():
            async with zc.AsyncBus("market") as bus:
                await bus.enqueue("orders", "tea")
        zc.run(main, cluster="exchange", store=os.environ["HOME"] + "/orders.db")
    """
    output(start(source))
    assert output(desk) == "tea"


SERVERS = """
bus = zc.AsyncBus("market")

class Desk(zc.GenServer):
    @zc.call
    def price(self):
        return 5

class Serving(Desk):
    async def init(self):
        await bus.serve("price", self.price)

class Account(Desk, durable="accounts"):
    balance: int = 0

accounts = zc.Workers(Account)

async def ask(function):
    async with bus:
        await bus.serve("price", function)
        await bus.request("price", timeout_s=1)

async def call_from_service(server):
    async def price():
        return await server.price()
    await ask(price)

async def of_handle():
    await ask((await Desk.start()).price)

async def of_server():
    await call_from_service(await Desk.start())

async def of_worker():
    await zc.Supervisor.start_link([accounts])
    await call_from_service(accounts["a"])
"""


@pytest.mark.parametrize("main", ["[bus]", "Serving.start", "of_handle", "of_server", "of_worker"])
def test_bus_that_needs_the_servers_asks_for_a_name(start, main):
    store = "None" if main == "[bus]" else "os.environ['HOME'] + '/accounts.db'"
    program = start(f"{SERVERS}zc.run({main}, store={store})")
    assert "name='app@127.0.0.1', topologies=[zc.Local()]" in program.communicate()[1]
    assert program.returncode == 1


SUPERVISED = """
async def use_stored_queue():
    await zc.Supervisor.start_link([bus])
    await bus.consume("tasks", lambda task: print("got", task.value), queue="work")
    await bus.enqueue("tasks", 7)
    await bus.stored_queue("work").join()

zc.run(use_stored_queue, store=os.environ["HOME"] + "/tasks.db")
"""


def test_supervised_bus_may_use_only_the_store(start):
    program = start(SERVERS + SUPERVISED)
    printed, logged = program.communicate()
    assert (printed, program.returncode) == ("got 7\n", 0) and "only its stored queues reach" in logged
