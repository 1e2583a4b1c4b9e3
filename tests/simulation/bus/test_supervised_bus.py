"""A Bus of a module, which the nodes of a simulation use as a supervisor's child or in a block."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation, check_faults

bus = zc.AsyncBus("shop")
heard = []


class Clerk(zc.GenServer):
    async def init(self):
        zc.trap_exits()
        await bus.serve("node", self.node)
        await bus.on("news", self.hear)

    @zc.call
    def node(self):
        return zc.self().node[0]

    @zc.cast
    def hear(self, message):
        heard.append((zc.self().node[0], message.value))

    @zc.cast
    def crash(self):
        raise ZeroDivisionError

    async def terminate(self, reason):
        await bus.publish("news", "goodbye")


class Shop(zc.Supervisor):
    children = [bus, Clerk]


@pytest.fixture
def pair():
    heard.clear()
    with Simulation(1, ["a", "b"]) as simulation:
        yield simulation


def start(pair, **mains):
    for name, main in mains.items():
        pair.start(name, main)
    pair.run_ms(2_000)


def test_each_node_has_its_own_attachment(pair):
    start(pair, a=Shop, b=Shop)
    pair.crash("a")
    pair.run_ms(10_000)
    assert pair.run_on("b", lambda: bus.request("node")) == "b"
    pair.restart("a")
    pair.run_ms(2_000)

    async def publish_in_task():
        await asyncio.create_task(bus.publish("news", "back"))

    pair.run_on("a", publish_in_task)
    pair.run_ms(100)
    assert sorted(heard) == [("a", "back"), ("b", "back")]


def test_child_closes_after_the_later_children(pair):
    start(pair, a=Shop, b=Shop)
    pair.stop("a")
    pair.run_ms(100)
    assert heard == [("b", "goodbye")]


def test_bus_is_closed_after_its_supervisor_has_stopped(pair):
    async def main():
        supervisor = await zc.Supervisor.start_link([bus])
        async with bus:
            pass
        await bus.publish("news", "the child keeps it open")
        await zc.stop(supervisor)
        with pytest.raises(zc.UsageError, match="closed"):
            await bus.publish("news", "late")

    pair.start("a")
    pair.run_on("a", main)


def test_wait_does_not_hide_a_supervisor_that_gives_up(pair):
    async def main():
        await zc.Supervisor.start_link([bus, zc.ChildSpec("clerk", Clerk, name="clerk")], max_restarts=0)
        Clerk.at("clerk").crash()
        await bus.wait()

    pair.start("a")
    with pytest.raises(zc.NoConnectionError, match="its supervisor has stopped it"):
        pair.run_on("a", main)


def test_killed_child_is_restarted_and_still_closes(pair):
    async def main():
        supervisor = await zc.Supervisor.start_link([bus, Clerk], strategy="rest_for_one")
        zc.exit((await supervisor.which_children())[0].pid, zc.Kill())
        await asyncio.sleep(1)
        assert await bus.request("node") == "a"
        await zc.stop(supervisor)
        with pytest.raises(zc.UsageError, match="closed"):
            await bus.request("node")

    pair.start("a")
    pair.run_on("a", main)


@pytest.mark.parametrize("strategy", ["one_for_all", "rest_for_one"])
@pytest.mark.parametrize("bus_is_first", [True, False])
def test_crash_of_a_sibling_leaves_the_bus_and_the_handlers_of_main_running(pair, strategy, bus_is_first):
    async def version():
        return 8

    async def main():
        clerk = zc.ChildSpec("clerk", Clerk, name="clerk")
        await zc.Supervisor.start_link([bus, clerk] if bus_is_first else [clerk, bus], strategy=strategy)
        await bus.serve("version", version)
        waiting = asyncio.create_task(bus.wait())
        Clerk.at("clerk").crash()
        await asyncio.sleep(1)
        assert (await bus.request("node"), await bus.request("version")) == ("a", 8)
        assert waiting.cancel()

    pair.start("a")
    pair.run_on("a", main)


def test_restart_of_the_whole_supervisor_warns_of_the_lost_handlers(pair, caplog):
    async def main():
        clerk = zc.ChildSpec("clerk", Clerk, name="clerk")
        await zc.Supervisor.start_link([(zc.Supervisor, [bus]), clerk], strategy="one_for_all")
        Clerk.at("clerk").crash()
        await asyncio.sleep(1)
        assert await bus.request("node") == "a"

    pair.start("a")
    pair.run_on("a", main)
    assert caplog.text.count("list the Bus in the topmost supervisor") == 1


def test_blocking_bus_is_refused_as_a_child(pair):
    pair.start("a")
    with pytest.raises(zc.StartFailed, match=r"use zc.AsyncBus\('shop'\)"):
        pair.run_on("a", lambda: zc.Supervisor.start_link([zc.Bus("shop")]))


# --- a server that outlives the block of main


class Cashier(zc.GenServer):
    def init(self):
        zc.trap_exits()

    @zc.call
    async def sell(self, in_task):
        async def work():
            first = await bus.request("slow")  # the block is left meanwhile
            await bus.publish("news", "sold")
            await bus.enqueue("sales", 1)
            return [first, await bus.request("slow")]

        return await (asyncio.create_task(work()) if in_task else work())

    @zc.call(raises=zc.UsageError)
    async def listen(self):
        await bus.on("news", print)


async def run_partner():
    async def slow():
        await asyncio.sleep(1)
        return "done"

    await bus.serve("slow", slow)
    await bus.on("news", lambda message: heard.append(message.value))
    await bus.consume("sales", lambda message: heard.append(message.value), queue="sales")


@pytest.mark.parametrize("in_task", [False, True])
def test_call_in_progress_uses_the_bus_during_a_graceful_stop(pair, in_task):
    async def main():
        await zc.Supervisor.start_link([zc.ChildSpec("cashier", Cashier, name="cashier")])
        async with bus:
            await bus.wait()

    async def sell():
        asyncio.get_running_loop().call_later(0.5, lambda: pair.stop("a", wait=False))
        return await Cashier.at(("cashier", pair.full_name("a"))).sell(in_task)

    start(pair, a=main, b=run_partner)
    assert pair.run_on("b", sell) == ["done", "done"]
    assert heard == ["sold", 1]


class Basket(zc.GenServer, durable="supervised_bus.baskets"):
    items: list[str] = []

    @zc.call
    def add(self, item):
        self.items.append(item)
        zc.after_commit(bus.publish, "news", self.items)

    @zc.call
    def pay(self):
        zc.after_commit(announce_payment)
        self.record.start()

    @zc.job
    async def record(basket: Basket):
        await zc.step("enqueue", record_payment)


async def announce_payment():
    await asyncio.sleep(2)
    await bus.publish("news", "announced")


async def record_payment():
    await asyncio.sleep(1)
    await bus.enqueue("sales", "recorded")


baskets = zc.Workers(Basket)


def test_publication_after_a_commit_has_no_later_change(pair):
    async def main():
        await zc.Supervisor.start_link([bus, baskets])
        await baskets["k"].add("a")
        await asyncio.gather(baskets["k"].add("b"), baskets["k"].add("c"))
        await asyncio.sleep(1)

    start(pair, a=None, b=run_partner)
    pair.run_on("a", main)
    assert heard == [["a"], ["a", "b"], ["a", "b", "c"]]


@pytest.mark.parametrize("children", [[bus, baskets], [baskets]], ids=["child", "block"])
def test_jobs_and_commit_callbacks_use_the_bus_during_a_graceful_stop(pair, children):
    async def main():
        await zc.Supervisor.start_link(children)
        async with bus:
            await bus.wait()

    start(pair, a=main, b=run_partner)
    pair.run_on("a", lambda: baskets["k"].pay())
    pair.run_ms(100)
    pair.stop("a")
    pair.run_ms(2_000)
    assert sorted(heard) == ["announced", "recorded"]


def test_closed_bus_only_sends_and_only_for_servers(pair):
    async def main():
        cashier = await Cashier.start_link()
        async with bus:
            pass
        assert await cashier.sell(False) == ["done", "done"]
        with pytest.raises(zc.UsageError, match="closed"):
            await cashier.listen()
        with pytest.raises(zc.UsageError, match="closed"):
            await bus.publish("news", "of main")
        with pytest.raises(zc.UsageError, match="closed"):
            await asyncio.create_task(bus.publish("news", "of a task"))

    start(pair, a=None, b=run_partner)
    pair.run_on("a", main)
    assert heard == ["sold", 1]


async def test_fixture_cluster_survives_a_killed_node_that_has_used_the_bus(cluster):
    async with bus.subscribe("news") as news:
        for name in "bc":
            cluster.run_on(name, lambda: bus.publish("news", zc.self().node[0]))
            assert (await news.get(5)).value == name
            cluster.crash(name)


class Robot(zc.GenServer):
    @zc.call(raises=zc.UsageError)
    async def ask(self, seconds, timeout_s):
        return await bus.request("wait", seconds, timeout_s=timeout_s)


@pytest.mark.parametrize(
    ("seconds", "timeout_s", "closing_s", "is_answered"), [(600, None, 2, False), (1, None, 1, True), (9, 30, 9, True)]
)
def test_close_waits_only_briefly_for_a_servers_request_without_a_timeout(seconds, timeout_s, closing_s, is_answered):
    async def wait(seconds):
        await asyncio.sleep(seconds)

    async def dispatch():
        await bus.serve("wait", wait, cancellable=True)
        await zc.forever()

    async def close_during_request():
        loop = asyncio.get_running_loop()
        async with bus:
            await bus.request("wait", 0)
            asked = (await Robot.start()).ask.within(None)(seconds, timeout_s)
            await asyncio.sleep(0.1)
            began_s = loop.time()
        took_s = loop.time() - began_s
        try:
            await asked
        except zc.UsageError:
            return took_s, False
        return took_s, True

    with Simulation(1, 2) as cluster:
        cluster.start("a")
        cluster.start("b", dispatch)
        cluster.run_ms(2_000)
        assert cluster.run_on("a", close_during_request, 90_000) == (pytest.approx(closing_s, abs=0.5), is_answered)


# --- check_faults


class Packer(zc.GenServer):
    """It runs only on the nodes that can be killed."""

    async def init(self):
        if not zc.node().is_client():
            await bus.consume("orders", self.pack, queue="packers")

    @zc.call
    async def pack(self, message):
        heard.append(message.value)
        await asyncio.sleep(0.1)


async def order():
    heard.clear()
    await bus.enqueue("orders", "vase")


def test_check_faults_waits_for_stored_queues_without_workers():
    check_faults(order, bus, Packer, invariant=lambda: set(heard) == {"vase"}, seeds=2, nodes=2)


def test_check_faults_does_not_wait_for_a_queue_without_a_consumer():
    async def order_after_closing_time():
        await (await bus.consume("orders", heard.append, queue="packers")).stop()
        await order()

    check_faults(order_after_closing_time, bus, invariant=lambda: heard == [], seeds=1, nodes=2, kill_at_commits=False)


@pytest.mark.parametrize(("sleep_s", "expected"), [(40, {"vase"}), (900, set())])
def test_check_faults_waits_for_a_slow_handler_only_within_its_time(sleep_s, expected):
    async def pack_slowly(message):
        await asyncio.sleep(sleep_s)
        heard.append(message.value)

    async def scenario():
        await bus.consume("orders", pack_slowly, queue="packers")
        await order()

    options = {"seeds": 1, "nodes": 2, "kill_at_commits": False, "within_s": 60 if sleep_s > 60 else 600}
    check_faults(scenario, bus, invariant=lambda: set(heard) == expected, **options)


def test_check_faults_kills_a_consumer_before_its_acknowledgement():
    with pytest.raises(AssertionError, match="killed before its commit of a stored queue"):
        check_faults(order, bus, Packer, invariant=lambda: heard == ["vase"], seeds=1, nodes=2)


def test_check_faults_hits_a_scenario_without_commits():
    async def announce():
        heard.clear()
        for number in range(20):
            await bus.publish("news", number)
            await asyncio.sleep(0.1)

    def is_heard_by_all():
        return sum(value != "goodbye" for _, value in heard) == 3 * 20

    with pytest.raises(AssertionError, match=r"the invariant fails(?s:.*)after these faults"):
        check_faults(announce, Shop, invariant=is_heard_by_all, nodes=2)
