"""Which server continues the subscription of one that has exited, and how it learns of that subscription."""

import asyncio
from functools import partial

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

bus = zc.AsyncBus("next")


class Listener(zc.GenServer):
    world = None

    async def init(self, label="", init_s=None):
        self.label = label
        self.world.servers.append(zc.self())
        await asyncio.sleep(self.world.init_s if init_s is None else init_s)
        self.handler = await bus.on(self.world.topics, self.take, queue=self.world.queue, on_lagged=self.on_gap)

    @zc.cast
    def take(self, message):
        self.world.seen.setdefault(self.label, []).append(message.value)
        if message.value == f"crash{self.label}":
            raise ZeroDivisionError
        return zc.Stop() if message.value == "stop" else None

    @zc.cast
    def on_gap(self, _):
        self.world.seen.setdefault(self.label, []).append("gap")


class TidyListener(Listener):
    async def terminate(self, _):
        await self.handler.stop()


class Renamed(Listener):
    @zc.cast
    def take(self, message):
        self.world.seen[""].append(message.value)


class Sibling(zc.GenServer):
    failures_count = 0

    def init(self):
        if Sibling.failures_count:
            Sibling.failures_count -= 1
            raise ZeroDivisionError

    @zc.cast
    def crash(self):
        raise ZeroDivisionError


class World:
    """The node p publishes, and a, b and c run servers."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.servers, self.seen = [], {}
        self.init_s = 0.3
        self.topics, self.queue = "t", None
        cluster.start("p")
        cluster.run_on("p", lambda: bus.publish("other", None))

    def pass_s(self, seconds):
        self.cluster.run_ms(int(seconds * 1000))

    def supervise(self, *children, node="a"):
        async def main():
            await zc.Supervisor.start_link([bus, *children])
            await zc.forever()

        self.cluster.start(node, main)
        self.pass_s(2)

    def host(self, *nodes, server=Listener):
        for node in nodes:
            hosts = zc.ClusterSupervisor("hosts")
            self.supervise(hosts, zc.Singleton(hosts, "listener", server), node=node)
        self.pass_s(2)

    def start_dynamically(self, *children):
        if "a" not in self.cluster.running:
            self.supervise(zc.ChildSpec("dynamic", zc.DynamicSupervisor, name="dynamic"))
        for child in children:
            self.cluster.run_on("a", partial(zc.DynamicSupervisor.at("dynamic").start_child, child))

    def publish(self, *values, then_s=3):
        async def publish():
            for value in values:
                await bus.publish("t", value)

        self.cluster.run_on("p", publish)
        self.pass_s(then_s)


@pytest.fixture
def world(monkeypatch):
    with Simulation(1, ["a", "b", "c", "p"], timing=zc.Timing.lan()) as cluster:
        monkeypatch.setattr(Listener, "world", World(cluster))
        yield Listener.world


# --- on the same node


@pytest.mark.parametrize("is_same_spec", [False, True])
def test_dynamic_children_of_one_class_keep_their_own_subscriptions(world, is_same_spec):
    class Twin(Listener):
        """Its first two instances are slow and fast, and so are their restarts."""

        async def init(self, label=None):
            label = label or ["slow", "fast", "slow", "fast", "slow", "fast"][len(world.servers)]
            await super().init(label, 1.0 if label == "slow" else 0.1)

    spec = zc.ChildSpec("twin", Twin)
    world.start_dynamically(*[spec] * 2 if is_same_spec else [(Twin, "slow"), (Twin, "fast")])
    values = [1, "crashslow", 2, 3, "crashfast", 4]
    for _ in range(2):
        world.publish(*values)
    assert world.seen == {"slow": values * 2, "fast": values * 2}


def test_temporary_child_leaves_nothing_to_another_child(world, caplog):
    world.start_dynamically(zc.ChildSpec("session", Listener, ("first",), restart="temporary"))
    world.publish("crashfirst", 1, then_s=0.5)
    assert "its unread publications are lost: 1" in caplog.text
    world.start_dynamically(zc.ChildSpec("session", Listener, ("second",), restart="temporary"))
    world.publish(2)
    assert world.seen == {"first": ["crashfirst"], "second": [2]}


@pytest.mark.parametrize("kind", ["static", "dynamic", "cluster"])
def test_permanent_child_that_stops_itself_keeps_its_messages(world, kind):
    if kind == "cluster":
        world.host("a")
    else:
        (world.supervise if kind == "static" else world.start_dynamically)(Listener)
    world.publish(1, "stop", 2, 3)
    assert world.seen[""] == [1, "stop", 2, 3]


@pytest.mark.parametrize("failed_starts_count", [0, 1])
def test_children_of_a_supervisor_that_gives_up_keep_their_messages(world, monkeypatch, failed_starts_count):
    class Strict(zc.Supervisor):
        max_restarts = 0
        children = (Listener, zc.ChildSpec("sibling", Sibling, name="sibling"))

    world.supervise(Strict)
    monkeypatch.setattr(Sibling, "failures_count", failed_starts_count)
    world.cluster.run_on("a", lambda: Sibling.at("sibling").crash())
    for number in range(10):
        world.publish(number, then_s=0.1)
    assert len(world.servers) == 2 + failed_starts_count
    assert world.seen[""] == list(range(10))


def test_children_of_a_crashed_servers_supervisor_keep_their_messages(world):
    class Owner(Sibling):
        async def init(self):
            await zc.Supervisor.start_link([Listener])

    world.supervise(zc.ChildSpec("owner", Owner, name="owner"))
    world.cluster.run_on("a", lambda: Owner.at("owner").crash())
    world.publish(1, 2)
    assert world.seen[""] == [1, 2]


@pytest.mark.parametrize("event", ["crash", "move"])
def test_stop_in_terminate_leaves_the_messages_to_the_next_instance(world, event):
    world.host("a", "b", server=TidyListener)
    if event == "move":
        world.cluster.stop("a")
    world.publish(event, 1, 2)
    assert world.seen[""] == [event, 1, 2]


def test_function_that_waits_for_the_crashed_instance_is_cut_off(world, caplog):
    class Pump(zc.GenServer):
        async def init(self):
            self.queue = asyncio.Queue(1)
            zc.spawn_link(self.work)
            await bus.on("t", self.put, on_lagged=lambda _: seen.append("gap"))

        async def put(self, message):
            await self.queue.put(message.value)

        async def work(self):
            while True:
                seen.append(await self.queue.get())
                await asyncio.sleep(0.01)
                assert seen[-1] != "crash"

    seen = []
    world.supervise(Pump)
    world.publish("crash", "in the old queue", "waits for room", 1, 2, then_s=6)
    assert seen == ["crash", "gap", 1, 2]
    assert "is cut off during a message, because its server has exited" in caplog.text


def test_on_returns_after_a_function_has_got_the_retained_values(world):
    class Configured(Sibling):
        async def init(self):
            settings = []
            await bus.on("t", lambda message: settings.append(message.value))
            seen.append(list(settings))

    seen = []
    world.cluster.run_on("p", lambda: bus.publish("t", 5, retain=True))
    world.start_dynamically(zc.ChildSpec("server", Configured, name="server"))
    world.cluster.run_on("a", lambda: Configured.at("server").crash())
    world.pass_s(1)
    assert seen == [[5], [5]]


def test_init_that_waits_for_a_message_of_its_function_gets_it(world):
    class Waiting(Sibling):
        async def init(self):
            has_message = asyncio.Event()

            async def note(_):
                has_message.set()

            await bus.on("settings", self.configure)
            await bus.on("t", note)
            await has_message.wait()
            world.servers.append(zc.self())

        @zc.cast
        def configure(self, _):
            pass

    world.cluster.run_on("p", lambda: bus.publish("settings", 5, retain=True))
    world.supervise(zc.ChildSpec("server", Waiting, name="server"))
    world.publish(1, then_s=0.1)
    world.cluster.run_on("a", lambda: Waiting.at("server").crash())
    world.pass_s(1)
    world.publish(2, then_s=6)
    assert len(world.servers) == 2


def test_value_that_was_replaced_before_the_subscription_is_never_delivered(world):
    class Valves(Listener):
        async def init(self):
            await bus.on("valves.*", self.take, on_lagged=self.on_gap)

        label = ""

    for topic, value in [("valves.b", "open"), ("valves.a", "crash"), ("valves.b", "closed")]:
        world.cluster.run_on("p", partial(bus.publish, topic, value, retain=True))
    world.pass_s(10)
    world.supervise(Valves)
    assert world.seen[""] == [*["crash"] * 4, "gap", "closed"]


def test_kept_messages_wait_for_the_values_of_a_blocked_publisher(world):
    world.cluster.run_on("p", lambda: bus.publish("t", "rate", retain=True))
    world.supervise(Listener)
    world.publish("crash", 1, then_s=0.1)
    world.cluster.block("p")
    world.pass_s(2.5)
    world.cluster.resume("p")
    world.pass_s(1)
    assert world.seen[""] == ["rate", "crash", "rate", 1]


# --- on another node


def test_deploys_that_rename_the_server_and_its_handler_lose_and_repeat_nothing(world):
    world.host("a")
    world.init_s = 1
    world.publish(0)
    for number, (old, new, server) in enumerate([("a", "b", Renamed), ("b", "c", Renamed), ("c", "a", Listener)]):
        world.host(new, server=server)
        world.cluster.stop(old)
        world.publish(2 * number + 1)
        world.publish(2 * number + 2)
    assert world.seen[""] == list(range(7))


def test_deploy_that_adds_a_handler_of_the_same_topic_takes_nothing_from_the_other(world):
    class Extended(Listener):
        async def init(self):
            await asyncio.sleep(1)
            await bus.on("t", lambda _: None)
            await super().init(init_s=0.5)

    world.host("a")
    world.publish(1)
    world.host("b", server=Extended)
    world.cluster.stop("a")
    world.publish(2)
    world.publish(3)
    assert world.seen[""] == [1, 2, 3]


@pytest.mark.parametrize(
    ("topics", "queue", "expected"),
    [
        (["t", "u"], None, [1, "gap", 3]),
        ("*", None, [1, "gap", 3]),
        ("t", "workers", [1, "gap", 3]),
        ("u", None, [1]),
    ],
    ids=["further topic", "pattern", "queue", "other topic"],
)
def test_deploy_that_changes_a_subscription_reports_what_it_may_have_missed(world, topics, queue, expected):
    world.host("a")
    world.publish(1)
    world.topics, world.queue, world.init_s = topics, queue, 2
    world.host("b")
    world.cluster.stop("a")
    world.publish(2, then_s=3)
    world.publish(3)
    assert world.seen[""] == expected
    world.host("c")
    world.cluster.stop("b")
    world.pass_s(5)
    assert world.seen[""] == expected


def deploy(world, old_node, new_node, server=Listener):
    world.host(new_node, server=server)
    world.cluster.stop(old_node)
    world.pass_s(5)


def test_rollback_of_changed_topics_repeats_no_message(world):
    world.host("a")
    world.publish(1)
    world.topics = ["t", "u"]
    deploy(world, "a", "b")
    world.publish(2)
    world.topics = "t"
    deploy(world, "b", "c")
    world.publish(3)
    assert world.seen[""] == [1, "gap", 2, "gap", 3]


def test_deploy_that_adds_a_subscription_before_the_old_one_continues_the_old_one(world):
    class Further(Listener):
        async def init(self):
            self.label = ""
            if world.init_s == 2:
                await asyncio.sleep(2)
                await bus.on("*", self.take)
            await bus.on("t", self.take, on_lagged=self.on_gap)

    world.host("a", server=Further)
    world.publish(1)
    world.init_s = 2
    world.host("b", server=Further)
    world.cluster.stop("a")
    world.publish(2, then_s=5)
    assert world.seen[""] == [1, 2]


def test_only_consumers_on_two_stopping_nodes_do_not_wait_for_each_other(world):
    class Consumer(Listener):
        async def init(self, queue):
            self.world.servers.append(zc.self())
            await bus.on("t", self.take, queue=queue)

    for node in "ab":
        hosts = zc.ClusterSupervisor("hosts", redistribute=True)
        world.supervise(hosts, *[zc.Singleton(hosts, queue, Consumer, queue) for queue in "uvwxyz"], node=node)
    world.pass_s(20)
    assert {each.node[0] for each in world.servers[6:]} == {"b"}
    for node in "ab":
        world.cluster.stop(node, wait=False)
    world.pass_s(3)
    assert list(world.cluster.running) == ["p"]


def test_node_that_starts_during_a_move_continues_it(world):
    world.host("a", "b")
    world.publish(1)
    world.init_s = 60
    world.cluster.stop("a")
    world.publish(2, then_s=0.5)
    world.host("c")
    world.init_s = 0
    world.cluster.stop("b")
    world.publish(3)
    assert [each.node[0] for each in world.servers] == ["a", "b", "c"]
    assert world.seen[""] == [1, 2, 3]


@pytest.mark.parametrize(("ending", "expected"), [("stop", [1, 2, 3]), ("crash", [1, "gap", 3])])
def test_only_node_learns_of_its_last_instance_from_a_publisher(world, ending, expected):
    world.host("a")
    world.publish(1)
    getattr(world.cluster, ending)("a")
    world.pass_s(1)
    world.publish(2, then_s=4)
    world.host("a")
    world.publish(3)
    assert world.seen[""] == expected


def test_server_of_each_node_continues_none_of_another_node(world):
    async def main():
        await zc.Supervisor.start_link([bus, Listener], backoff=zc.Backoff(first_s=500, max_s=500))
        await zc.forever()

    def start(node):
        world.cluster.start(node, main)
        world.pass_s(3)

    start("a")
    world.publish("crash", then_s=70)
    world.publish(1, then_s=10)
    world.init_s = 3
    start("b")
    world.pass_s(3)
    world.publish(2)
    assert world.seen[""] == ["crash", 2]
