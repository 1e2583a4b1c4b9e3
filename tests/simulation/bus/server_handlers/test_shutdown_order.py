"""In a graceful shutdown, a server's own registrations outlast the functions; those of a Singleton until its turn."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import TASKS, ObservedStore
from zmqcluster.testing import Simulation

bus = zc.AsyncBus("shop")
events = []


async def take_time(message):
    await asyncio.sleep(message.value[1])


class Clerk(zc.GenServer):
    """A value is a name, and the seconds of its work."""

    async def init(self, verb="on"):
        zc.trap_exits()
        if verb == "consume":
            await bus.consume("t", self.take, queue="q", retries=0)
        else:
            await bus.on("t", self.take, queue=None if verb == "on" else "group")

    @zc.call
    async def take(self, message):
        name, seconds = message.value
        if name == "crash":
            raise ZeroDivisionError
        await asyncio.sleep(seconds)
        if name.startswith("ask"):
            await Lingering.at("lingering").ping()
        events.append(name)
        await bus.publish("results", name, wait=name == "awaited")

    async def terminate(self, reason):
        await asyncio.sleep(0.5)
        events.append(f"terminated by {type(reason).__name__}")


class Lingering(zc.GenServer):
    def init(self, seconds):
        zc.trap_exits()
        self.seconds = seconds

    @zc.call
    def ping(self):
        pass

    async def terminate(self, reason):
        await asyncio.sleep(self.seconds)


def lingering(seconds):
    return zc.ChildSpec("lingering", Lingering, (seconds,), name="lingering", shutdown_s=20)


class Parent(zc.GenServer):
    async def init(self, verb, count):
        zc.trap_exits()
        children = [zc.ChildSpec("clerk", Clerk, (verb,), shutdown_s=1)]
        if count:
            children = [zc.ChildSpec(str(number), Listener, (number,)) for number in range(count)]
        self.supervisor = await zc.Supervisor.start_link(children)

    async def terminate(self, reason):
        await zc.stop(self.supervisor, timeout_s=60)


class Listener(Clerk):
    async def init(self, number):
        zc.trap_exits()
        await bus.on(f"t.{number}", self.listen)

    @zc.cast
    async def listen(self, message):
        await asyncio.sleep(1)

    def terminate(self, reason):
        events.append("terminated")


def singleton(server, *arguments, shutdown_s=1):
    servers = zc.ClusterSupervisor("servers")
    return servers, zc.Singleton(servers, "only", server, *arguments, shutdown_s=shutdown_s)


class Shop:
    def __init__(self, cluster):
        self.cluster = cluster

    def start(self, *children, also=None):
        async def main():
            await zc.Supervisor.start_link([bus, *children])
            if also is not None:
                await also()
            await zc.forever()

        self.cluster.start("a", main)
        self.cluster.start("user")
        self.cluster.run_ms(3_000)

    def send(self, verb, name, seconds=0.0, topic="t"):
        self.cluster.run_on("user", lambda: (bus.enqueue if verb == "consume" else bus.publish)(topic, (name, seconds)))
        self.cluster.run_ms(200)

    def stop_s(self):
        began_s = self.cluster.loop.time()
        self.cluster.stop("a")
        return self.cluster.loop.time() - began_s

    def failures(self):
        return [count for (count,) in self.cluster.store.select(f"SELECT failed_count FROM {TASKS}")]


@pytest.fixture
def shop():
    events.clear()
    with Simulation(1, ["a", "user"], store=ObservedStore()) as cluster:
        yield Shop(cluster)


each_verb = pytest.mark.parametrize("verb", ["on", "consume"])


@pytest.mark.parametrize("verb", ["on", "only member"])
@pytest.mark.parametrize("is_nested", [False, True])
def test_singleton_drains_at_its_turn_and_then_gets_its_own_time(shop, verb, is_nested):
    shop.start(*(singleton(Parent, verb, 0, shutdown_s=20) if is_nested else singleton(Clerk, verb)), lingering(5))
    shop.cluster.stop("a", wait=False)
    shop.cluster.run_ms(3_000)
    shop.send(verb, "before its turn", 10.0)
    shop.cluster.run_ms(3_000)
    shop.send(verb, "after its turn")
    shop.cluster.run_ms(20_000)
    assert events == ["before its turn", "terminated by Shutdown"]


@pytest.mark.parametrize("is_late", [False, True])
def test_late_exception_ends_the_subscriptions_of_a_singleton_instead_of_the_server(shop, caplog, is_late):
    shop.start(*singleton(Clerk), lingering(5), also=lambda: bus.on("slow", take_time))
    shop.send("on", "x", 0.0 if is_late else 4.0, topic="slow")
    shop.cluster.stop("a", wait=False)
    shop.cluster.run_ms(2_000)
    shop.send("on", "crash")
    shop.cluster.run_ms(1_000)
    shop.send("on", "later")
    shop.cluster.run_ms(20_000)
    assert events == [*([] if is_late else ["terminated by Crashed", "later"]), "terminated by Shutdown"]
    assert caplog.text.count("leaves all further publications") == is_late


@pytest.mark.parametrize("timeout_s", [None, 10.0])
def test_late_exception_does_not_acknowledge_a_stored_message_of_another_node(shop, timeout_s):
    shop.start(*singleton(Clerk), lingering(5))
    take = Clerk.at(shop.cluster.pids_by_id(Clerk, lambda _: "only")["only"][0]).take
    shop.cluster.run_on("user", lambda: bus.consume("jobs", take, queue="q", retries=0, timeout_s=timeout_s))
    shop.cluster.stop("a", wait=False)
    shop.cluster.run_ms(1_000)
    shop.send("consume", "crash", topic="jobs")
    shop.cluster.run_ms(20_000)
    assert shop.failures() == [1]


@each_verb
def test_work_that_has_arrived_can_still_call_a_later_child(shop, verb):
    """Programs of 0.8 rely on that, because it drained all handlers before it stopped any server."""
    shop.start((Clerk, verb), lingering(0))
    shop.send(verb, "ask", 10.0)
    shop.stop_s()
    assert events == ["ask", "terminated by Shutdown"]


def test_consumer_begins_no_further_long_message_if_its_turn_comes_at_once(shop):
    shop.start((Clerk, "consume"))
    shop.send("consume", "first", 30.0)
    shop.send("consume", "second", 30.0)
    assert shop.stop_s() < 32
    assert (events, shop.failures()) == (["first", "terminated by Shutdown"], [0])


@pytest.mark.parametrize("verb", ["consume", "member"])
def test_shared_work_stops_while_its_results_still_reach_a_function(shop, verb):
    """Programs of 0.8 rely on that. The store, or the other member, gets the rest."""
    results = []

    async def write(message):
        results.append(message.value)

    async def start_functions():
        await bus.on("results", write)
        await bus.on("slow", take_time)

    async def take_elsewhere(message):
        elsewhere.append(message.value[0])

    elsewhere = []
    shop.start((Clerk, verb), lingering(3), also=start_functions)
    if verb == "member":
        shop.cluster.run_on("user", lambda: bus.on("t", take_elsewhere, queue="group"))
    shop.send("on", "x", 3.0, topic="slow")
    shop.cluster.stop("a", wait=False)
    for number in range(40):
        shop.send(verb, str(number), 0.1)
    assert len(results) > 3
    assert events == [*results, "terminated by Shutdown"]
    assert len(results) + len(elsewhere) + len(shop.failures()) == 40


@each_verb
def test_server_that_restarts_during_the_shutdown_registers_again(shop, verb):
    shop.start((Clerk, verb), also=lambda: bus.on("slow", take_time))
    shop.send("on", "x", 20.0, topic="slow")
    shop.cluster.stop("a", wait=False)
    shop.cluster.run_ms(2_000)
    shop.send(verb, "crash")
    shop.cluster.run_ms(2_000)
    shop.send(verb, "later")
    with pytest.raises(zc.UsageError, match="cannot start a handler"):
        shop.cluster.run_on("a", lambda: bus.on("t", print))
    shop.cluster.run_ms(30_000)
    assert events == ["terminated by Crashed", "later", "terminated by Shutdown"]


@each_verb
def test_server_without_a_supervisor_drains_after_the_other_handlers(shop, verb):
    async def start_more():
        await Clerk.start_link(verb)
        await bus.on("slow", take_time)

    shop.start(also=start_more)
    shop.send("on", "x", 5.0, topic="slow")
    shop.cluster.stop("a", wait=False)
    shop.cluster.run_ms(3_000)
    shop.send(verb, "later", 10.0)
    shop.cluster.run_ms(20_000)
    assert events == ["later", "terminated by Shutdown"]


@each_verb
def test_hung_method_leaves_the_other_servers_their_time(shop, verb):
    class Last(Lingering):
        async def terminate(self, reason):
            await asyncio.sleep(4)
            events.append("last")

    shop.start((Last, 0), zc.ChildSpec("clerk", Clerk, (verb,), shutdown_s=1))
    shop.send(verb, "hangs", 1_000.0)
    shop.cluster.stop("a", wait=False)
    shop.cluster.run_ms(59_000)
    assert events == ["last"]
    assert shop.failures() == ([0] if verb == "consume" else [])


def test_steady_publications_do_not_prolong_the_shutdown(shop, caplog):
    async def publish():
        while True:
            await bus.publish("t", ("tick", 0.09))
            await asyncio.sleep(0.1)

    shop.start(Clerk)
    shop.cluster.spawn("user", publish)
    shop.cluster.run_ms(1_000)
    assert shop.stop_s() < 2
    assert caplog.text == ""


@pytest.mark.parametrize("is_bus_a_child", [True, False])
@pytest.mark.parametrize("queue", [None, "writers"])
@pytest.mark.parametrize("name", ["awaited", "plain"])
def test_function_gets_a_singletons_late_result_only_if_that_waits(shop, caplog, is_bus_a_child, queue, name):
    async def write(message):
        await asyncio.sleep(1)
        events.append(f"wrote {message.value}")

    async def main():
        await zc.Supervisor.start_link([*[bus] * is_bus_a_child, *singleton(Clerk), lingering(3)])
        await bus.on("results", write, queue=queue)
        await zc.forever()

    shop.cluster.start("a", main)
    shop.cluster.start("user")
    shop.cluster.run_ms(3_000)
    shop.cluster.stop("a", wait=False)
    shop.cluster.run_ms(2_000)
    shop.send("on", name, 2.0)
    shop.cluster.run_ms(10_000)
    assert events == [name, "terminated by Shutdown", *["wrote awaited"] * (name == "awaited")]
    assert caplog.text.count("the handler of 'results' misses what its own program publishes") == (name == "plain")


def test_server_that_restarts_after_the_drain_consumes_nothing(shop):
    async def clean_up_slowly():
        try:
            await zc.forever()
        finally:
            await asyncio.sleep(4)

    shop.start(zc.ChildSpec("clerk", Clerk, ("consume",), name="clerk"), also=clean_up_slowly)
    shop.cluster.stop("a", wait=False)
    shop.cluster.run_ms(1_000)
    shop.cluster.run_on("a", lambda: zc.exit(zc.whereis("clerk"), zc.Kill()))
    shop.send("consume", "late")
    shop.cluster.run_ms(10_000)
    assert (events, shop.failures()) == (["terminated by Shutdown"], [0])


@pytest.mark.parametrize("moves", [False, True])
def test_drains_of_many_busy_servers_do_not_add_up(shop, moves):
    async def publish():
        while True:
            for number in range(30):
                await bus.publish(f"t.{number * 7 % 30}", None)
                await asyncio.sleep(0.04)

    parent = zc.ChildSpec("parent", Parent, ("on", 30), shutdown_s=50)
    shop.start(*(singleton(Parent, "on", 30, shutdown_s=50) if moves else [parent]))
    shop.cluster.spawn("user", publish)
    shop.cluster.run_ms(2_000)
    assert shop.stop_s() < 6
    assert events == ["terminated"] * 30


def test_requests_wait_for_the_next_instance_once_main_is_ending(shop):
    """Programs of 0.8 rely on that, if ``main`` closes what the method needs."""
    pool = []

    class Desk(zc.GenServer):
        async def init(self):
            await bus.serve("s", self.answer)

        @zc.call
        def answer(self):
            return pool[0]

    async def open_pool():
        pool.append("answer")
        try:
            await zc.forever()
        finally:
            pool.clear()
            await asyncio.sleep(2)

    async def ask():
        while True:
            events.append(await bus.request("s", timeout_s=30))
            await asyncio.sleep(0.1)

    shop.start(Desk, also=open_pool)
    asker = shop.cluster.spawn("user", ask)
    shop.cluster.run_ms(1_000)
    shop.stop_s()
    events.clear()
    shop.cluster.restart("a")
    shop.cluster.run_ms(5_000)
    assert set(events) == {"answer"}
    assert shop.cluster.node("user").scheduler.is_alive(asker)


class Meter(zc.GenServer, durable="shutdown_order.meters"):
    total: int = 0

    async def init(self):
        await bus.consume("t", self.take, queue="q")

    @zc.call
    async def take(self, message):
        await asyncio.sleep(0.1)
        self.total += 1


@pytest.mark.parametrize("shards", [None, 4])
def test_backlog_does_not_prolong_the_shutdown_of_the_last_node(shop, caplog, shards):
    shop.start(zc.Workers(Meter, start=["k"], shards=shards), lingering(2))
    shop.cluster.run_on("user", lambda: bus.enqueue_many("t", range(500)))
    shop.cluster.run_ms(1_000)
    assert shop.stop_s() < 3
    assert set(shop.failures()) == {0}
    assert "ERROR" not in caplog.text
