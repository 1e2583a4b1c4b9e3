"""One contract for all kinds of handler: each event below, for each kind, with ``on``, ``serve`` and ``consume``.

The nodes a and b run the same program, and the node "user" sends the messages. docs/reference/handler-rules.md gives
the reason for each result that depends on the kind. The cells that need real threads or a real database, such as a
restore or a plain function that hangs, are in tests/cluster/bus.
"""

import asyncio
from collections import Counter, defaultdict

import pytest

import zmqcluster as zc
from tests.support.bus.queue_world import TASKS, ObservedStore
from zmqcluster.testing import Simulation
from zmqcluster.testing.simulated_network import short_name

KINDS = ["plain", "async", "self", "name", "singleton", "worker", "own worker", "own sharded worker"]
MOVING = ["singleton", "own worker", "own sharded worker"]  # one instance in the cluster registers its own method
OWNED = ["self", *MOVING]
OF_SINGLETON = ["lambda in init", "undecorated", "task of init"]  # its init registers these with ``on``
VERBS = ["on", "serve", "consume"]
HANG_S = 10_000.0

each_kind = pytest.mark.parametrize("kind", KINDS)
each_kind_that_waits = pytest.mark.parametrize("kind", KINDS[1:])  # a thread cannot take virtual time
each_verb = pytest.mark.parametrize("verb", VERBS)

bus = zc.AsyncBus("contract")


class Work:
    """A value is a name and the seconds of its work. Names that begin with "bad" raise an exception."""

    table = None

    async def init(self):
        table = self.table
        table.servers.append(zc.self())
        await asyncio.sleep(table.init_s)
        if table.kind in OWNED:
            await table.register(self.answer, self.take)
        elif table.kind == "lambda in init":
            node = short_name(zc.node().name)
            await table.register(None, lambda message: table.work_in_thread(message.value, node))
        elif table.kind == "undecorated":
            await table.register(None, self.take_outside)
        elif table.kind == "task of init":
            self.task = asyncio.create_task(table.register(None, self.take_outside))

    async def take_outside(self, message):
        await self.table.work(message.value)

    @zc.cast
    def crash(self):
        raise ZeroDivisionError

    @zc.call
    async def take(self, message):
        await self.table.work(message.value)

    @zc.call
    async def answer(self, value):
        return await self.table.work(value)


class Plain(Work, zc.GenServer):
    pass


class Durable(Work, zc.GenServer, durable="contract.workers"):
    total: int = 0


class Table:
    def __init__(self, cluster, kind, verb, topics, options):
        self.cluster = cluster
        self.kind = kind
        self.verb = verb
        self.topics = topics  # each with the further options of its ``on``
        self.options = options
        self.begun = Counter()
        self.done = []
        self.node_of = {}
        self.by_instance = defaultdict(list)
        self.gaps = []
        self.servers = []
        self.init_s = 0.0
        self.workers = zc.Workers(Durable, shards=4 if "sharded" in kind else None)

    def begin(self, name, node):
        self.begun[name] += 1
        self.node_of[name] = node
        self.by_instance[len(self.servers)].append(name)
        if name.startswith("bad"):
            raise ZeroDivisionError(name)

    async def work(self, value):
        name, seconds = value
        self.begin(name, short_name(zc.node().name))
        await asyncio.sleep(seconds)
        self.done.append(name)
        return name

    def work_in_thread(self, value, node=None):
        name, seconds = value
        self.begin(name, node)
        assert not seconds
        self.done.append(name)
        return name

    async def register(self, answer, take):
        if self.verb == "on":
            queue = {"queue": "g"} if self.kind == "worker" else {}
            for topic, options in self.topics.items():
                await bus.on(topic, take, on_lagged=self.gaps.append, **queue | self.options | options)
        elif self.verb == "serve":
            await bus.serve("t", answer, **self.options)
        else:
            await bus.consume("t", take, queue="q", **self.options)

    async def main(self):
        hosts = zc.ClusterSupervisor("hosts")
        children = {
            "self": [Plain],
            "name": [zc.ChildSpec("plain", Plain, name="plain")],
            **dict.fromkeys(["singleton", *OF_SINGLETON], (hosts, zc.Singleton(hosts, "plain", Plain))),
        }.get(self.kind, [self.workers] if "worker" in self.kind else [])
        await zc.Supervisor.start_link([bus, *children])

        async def take(message):
            await self.work(message.value)

        if self.kind == "plain":
            await self.register(self.work_in_thread, lambda message: self.work_in_thread(message.value))
        elif self.kind == "async":
            await self.register(self.work, take)
        elif self.kind in ("name", "worker"):
            handle = Plain.at("plain") if self.kind == "name" else self.workers["k"]
            await self.register(handle.answer, handle.take)
        elif "worker" in self.kind and short_name(zc.node().name) == "a":
            await self.workers.start("k")  # only once, so nothing but the Workers can start it again
        await zc.forever()

    def pass_s(self, seconds):
        self.cluster.run_ms(seconds * 1000)

    def start(self, name):
        self.cluster.start(name, self.main)
        self.pass_s(3)

    def send(self, name, seconds=0.0, **options):
        """Return a list, which gets the reply or the error of a request."""
        outcome = []

        async def send():
            if self.verb == "on":
                await bus.publish("t", (name, seconds), **options)
            elif self.verb == "consume":
                await bus.enqueue("t", (name, seconds), id=name)
            else:
                try:
                    outcome.append(await bus.request("t", (name, seconds), **{"timeout_s": 60, **options}))
                except (zc.ClusterError, TimeoutError) as error:
                    outcome.append(error)

        self.cluster.spawn("user", send)
        self.pass_s(0.1)
        return outcome

    def publish_in_order(self, names, node="user"):
        """A name such as "rate a 1" is the first retained value of the rate a. Any other is an order."""

        async def publish():
            for name in names:
                is_rate = name.startswith("rate")
                await bus.publish(f"t.rates.{name.split()[1]}" if is_rate else "t.orders", (name, 0.0), retain=is_rate)

        self.cluster.run_on(node, publish)

    def feed(self, names, every_s, **options):
        """Publish in the background."""

        async def feed():
            for name in names:
                await bus.publish("t", (name, 0.0), **options)
                await asyncio.sleep(every_s)

        self.cluster.spawn("user", feed)

    def crash_server(self):
        self.cluster.run_on("user", lambda: Plain.at(self.servers[-1]).crash())

    def failures(self):
        """Return the number of failed attempts of each message that is still stored."""
        return dict(self.cluster.store.select(f"SELECT id, failed_count FROM {TASKS}"))


@pytest.fixture
def start(monkeypatch):
    with Simulation(1, ["a", "b", "user"], timing=zc.Timing.lan(), store=ObservedStore()) as cluster:

        def start(kind, verb, topics=None, **options):
            table = Table(cluster, kind, verb, topics or {"t": {}}, options)
            monkeypatch.setattr(Work, "table", table)
            cluster.start("user")
            table.start("a")
            table.pass_s(12)
            return table

        yield start


async def take_half_a_minute(message):
    await asyncio.sleep(30)


def of_consumer(verb, **options):
    return options if verb == "consume" else {}


@each_kind
@each_verb
def test_exception_fails_only_its_own_message(start, caplog, kind, verb):
    table = start(kind, verb, **of_consumer(verb, retries=0))
    outcomes = []
    for number in range(12):
        outcomes += table.send(f"bad {number}")
        table.send(f"good {number}")
    assert table.cluster.has_program("a")
    assert table.done == [f"good {number}" for number in range(12)]
    assert set(table.begun.values()) == {1}
    assert 1 <= caplog.text.count("raise ZeroDivisionError(name)") <= 15
    if verb == "serve":
        assert [type(each) for each in outcomes] == [zc.RemoteError] * 12
    if verb == "consume":
        assert table.failures() == {f"bad {number}": 1 for number in range(12)}


@pytest.mark.parametrize("kind", [each for each in KINDS if each != "worker"])  # its queue group gets neither
@pytest.mark.parametrize("options", [{}, {"past_s": 600}], ids=["retained", "past"])
def test_bad_retained_value_is_passed_over(start, kind, options):
    table = start(kind, "on", **options)
    table.send("bad", retain=not options)
    table.pass_s(30)
    table.send("good")
    assert table.cluster.has_program("a")
    assert table.done == ["good"]
    assert table.begun["bad"] == (4 if kind in OWNED else 1)
    assert [gap.cause for gap in table.gaps] == (["invalid"] if kind in OWNED else [])


@each_kind_that_waits
def test_hang_costs_no_other_stored_message_an_attempt(start, kind):
    table = start(kind, "consume", timeout_s=2, retries=0)
    table.send("hangs", HANG_S)
    for name in "xyz":
        table.send(name)
    table.pass_s(60)
    assert {name: count for name, count in table.failures().items() if count} == {"hangs": 1}
    assert table.done == (list("xyz") if kind == "async" else [])  # only a task can be cancelled


@each_kind_that_waits
def test_hang_fails_no_request_that_another_program_can_answer(start, kind):
    table = start(kind, "serve")
    hung = table.send("hangs", HANG_S, timeout_s=2)
    table.start("b")
    outcomes = [table.send(name, timeout_s=5) for name in "uvwxyz"]
    table.pass_s(10)
    assert isinstance(hung[0], TimeoutError)
    is_only_instance = kind in MOVING or kind == "worker"
    assert sorted(table.done) == ([] if is_only_instance else list("uvwxyz"))
    assert all(isinstance(each[0], TimeoutError) == is_only_instance for each in outcomes)


@each_kind_that_waits
def test_hang_delays_later_publications_and_loses_none(start, kind):
    table = start(kind, "on")
    table.send("hangs", 100.0)
    table.send("later")
    table.pass_s(99)
    assert table.done == []
    table.pass_s(2)
    assert table.done == ["hangs", "later"]


@each_kind_that_waits
@each_verb
def test_slow_success_takes_effect_once(start, kind, verb):
    table = start(kind, verb, **of_consumer(verb, timeout_s=2, retries=2))
    table.send("slow", 3.0, **({"timeout_s": 2} if verb == "serve" else {}))
    table.pass_s(60)
    if (kind, verb) == ("async", "consume"):  # each attempt is cancelled at its timeout
        assert (table.done, table.failures()) == ([], {"slow": 3})
    else:
        assert (table.done, table.begun, table.failures()) == (["slow"], {"slow": 1}, {})


@each_kind
@each_verb
def test_outage_of_the_store_loses_nothing(start, kind, verb):
    table = start(kind, verb, **of_consumer(verb, retries=0))
    table.send("before", 0.0 if kind == "plain" else 1.0)
    table.cluster.store.away.add("a")
    table.send("during")
    table.pass_s(10)
    table.cluster.store.away.clear()
    table.pass_s(30)
    assert (table.done, table.failures()) == (["before", "during"], {})


@each_kind_that_waits
@each_verb
def test_sigterm_finishes_what_has_arrived(start, caplog, kind, verb):
    table = start(kind, verb)
    outcome = table.send("running", 20.0)
    table.send("waiting")
    table.start("b")
    table.cluster.stop("a")
    table.pass_s(5)
    table.send("after")
    table.pass_s(5)
    assert sorted(table.done) == ["after", "running", "waiting"]
    assert set(table.begun.values()) == {1}
    assert outcome == (["running"] if verb == "serve" else [])
    assert "ERROR" not in caplog.text


@pytest.mark.parametrize("kind", MOVING)
@each_verb
def test_server_works_until_its_turn_to_stop(start, kind, verb):
    table = start(kind, verb)
    table.start("b")
    table.cluster.run_on("a", lambda: bus.on("unrelated", take_half_a_minute))
    table.cluster.run_on("user", lambda: bus.publish("unrelated", None))
    table.pass_s(1)
    table.cluster.stop("a", wait=False)
    for number in range(20):
        table.pass_s(1.2)
        table.send(str(number))
        assert table.done[-1:] == [str(number)]
    table.pass_s(10)
    table.send("moved")
    assert (table.done[-1], table.node_of["moved"]) == ("moved", "b")


@each_kind_that_waits
@each_verb
def test_kill_affects_only_the_running_message(start, kind, verb):
    table = start(kind, verb)
    outcome = table.send("running", 5.0)
    table.start("b")
    table.cluster.crash("a")
    table.pass_s(60)
    if kind == "own sharded worker":  # no node remembers the workers of a lost shard, so it needs ``start=`` or a call
        table.cluster.run_on("b", lambda: table.workers.start("k"))
        table.pass_s(30)
    table.send("after")
    table.pass_s(1)
    assert table.done == (["running", "after"] if verb == "consume" else ["after"])
    assert [isinstance(each, zc.ClusterError) for each in outcome] == ([True] if verb == "serve" else [])


@pytest.mark.parametrize("kind", ["worker", *MOVING])
@each_verb
def test_handler_follows_each_move(start, kind, verb):
    table = start(kind, verb)
    table.start("b")
    table.cluster.stop("a")
    table.pass_s(1)
    table.send("on b")
    table.start("a")
    table.cluster.stop("b")
    table.pass_s(1)
    table.send("on a")
    assert table.done == ["on b", "on a"]
    assert table.node_of == {"on b": "b", "on a": "a"}


# --- what a server's subscription keeps

each_way = pytest.mark.parametrize(
    ("options", "sending"),
    [({}, {}), ({}, {"wait": True}), ({"queue": "g"}, {}), ({"queue": "g"}, {"wait": True})],
    ids=["plain", "wait", "group", "group and wait"],
)


def numbered(count, bad_every=None):
    return [f"bad {each}" if bad_every and each % bad_every == 1 else str(each) for each in range(count)]


def good_ones(names):
    return [each for each in names if not each.startswith("bad")]


@pytest.mark.parametrize("kind", KINDS + OF_SINGLETON)
@each_way
def test_bad_messages_in_a_burst_lose_no_good_one(start, kind, options, sending):
    table = start(kind, "on", **options)
    names = numbered(60, bad_every=4)
    table.feed(names, 0, **sending)
    table.pass_s(10)
    assert (table.done, table.gaps) == (good_ones(names), [])
    assert set(table.begun.values()) == {1}


@pytest.mark.parametrize("kind", OWNED + OF_SINGLETON)
@each_way
def test_slow_restart_loses_nothing(start, kind, options, sending):
    table = start(kind, "on", **options)
    table.init_s = 3
    table.feed(numbered(100), 0.05, **sending)
    table.pass_s(1.02)
    table.crash_server()
    table.pass_s(20)
    assert (len(table.servers), table.done, table.gaps) == (2, numbered(100), [])


@pytest.mark.parametrize("kind", MOVING + OF_SINGLETON)
@each_way
def test_moves_lose_nothing(start, kind, options, sending):
    table = start(kind, "on", **options)
    table.init_s = 0.5
    names = numbered(500, bad_every=50)
    table.feed(names, 0.04, **sending)
    for stopped, started in ("ab", "ba"):
        table.start(started)
        table.cluster.stop(stopped)
        table.pass_s(3)
    table.pass_s(20)
    assert (sorted(table.done, key=int) if options else table.done, table.gaps) == (good_ones(names), [])
    assert set(table.begun.values()) == {1}
    assert set(table.node_of.values()) == {"a", "b"}


@pytest.mark.parametrize("kind", MOVING + OF_SINGLETON)
def test_move_that_outlasts_the_replay_is_a_gap(start, kind):
    table = start(kind, "on", replay_s=2)
    table.start("b")
    table.init_s = 4
    table.feed(numbered(100), 0.1)
    table.pass_s(1)
    table.cluster.stop("a")
    table.pass_s(20)
    assert table.done == sorted(set(table.done), key=int)
    assert [gap.count for gap in table.gaps] == [100 - len(table.done)]


@pytest.mark.parametrize("kind", MOVING + OF_SINGLETON)
@pytest.mark.parametrize("options", [{}, {"queue": "g"}], ids=["plain", "group"])
def test_kill_is_a_gap_for_the_next_instance(start, kind, options):
    table = start(kind, "on", **options)
    table.start("b")
    table.send("before")
    table.cluster.crash("a")
    table.pass_s(60)
    if kind == "own sharded worker":
        table.cluster.run_on("b", lambda: table.workers.start("k"))
        table.pass_s(30)
    table.send("after")
    assert (table.done, len(table.gaps)) == (["before", "after"], 1)


@pytest.mark.parametrize("kind", MOVING + OF_SINGLETON)
@pytest.mark.parametrize("event", ["crash", "move"])
@pytest.mark.parametrize("options", [{}, {"past_s": 600}], ids=["retained", "past"])
def test_next_instance_begins_with_retained_values_and_its_past(start, kind, event, options):
    table = start(kind, "on", **options)
    table.start("b")
    table.send("settings", retain=not options)
    table.init_s = 1
    table.crash_server() if event == "crash" else table.cluster.stop("a", wait=False)
    table.pass_s(0.3)
    table.send("meanwhile", retain=not options)
    table.pass_s(20)
    assert table.done == ["settings", "settings", "meanwhile"]
    table.init_s = 0
    table.done.clear()
    table.crash_server()
    table.pass_s(20)
    assert (table.done, table.gaps) == (["settings", "meanwhile"] if options else ["meanwhile"], [])


LAYOUTS = {
    "pattern": {"t.>": {}},
    "list": {("t.orders", "t.rates.*"): {}},
    "rates first": {"t.rates.*": {}, "t.orders": {}},
    "orders first": {"t.orders": {}, "t.rates.*": {"latest": True}},
    "group": {"t.rates.*": {}, "t.orders": {"queue": "g"}},
    "group first": {"t.orders": {"queue": "g"}, "t.rates.*": {}},
}
RATES = ["rate a 1", "rate b 1", "rate c 1"]


def check_rates_before_orders(published, handled):
    """Each order must follow the rates that were retained when it was published, or newer ones."""
    for order in (each for each in handled if not each.startswith("rate")):
        due, known = (
            dict(each.split()[1:] for each in names[: names.index(order)] if each.startswith("rate"))
            for names in (published, handled)
        )
        assert all(known.get(rate, "") >= version for rate, version in due.items()), (order, handled)


@pytest.mark.parametrize(
    ("kind", "event", "layout"),
    [
        (kind, event, layout)
        for kind in OWNED + OF_SINGLETON
        for event in ("crash", "move")
        for layout in LAYOUTS
        if (kind, event) != ("self", "move")
        and not (kind == "task of init" and layout in ("orders first", "group first"))
    ],
)
def test_kept_messages_follow_the_values_that_were_retained_at_their_time(start, kind, event, layout):
    table = start(kind, "on", LAYOUTS[layout])
    if kind != "self":
        table.start("b")
    table.publish_in_order(RATES)
    table.pass_s(1)
    table.init_s = 1
    table.crash_server() if event == "crash" else table.cluster.stop("a", wait=False)
    table.pass_s(0.5)
    kept = ["0", "1", "rate c 2", "rate c 3", "rate d 1", "2", "rate b 2", "3"]
    table.publish_in_order(kept)
    table.pass_s(20)
    handled = table.by_instance[2]
    check_rates_before_orders(RATES + kept, handled)
    assert [each for each in handled if each.isdigit()] == numbered(4)
    # The old node has sent its unread orders, so it counts as a publisher that may end before its replay.
    assert [short_name(gap.publisher) for gap in table.gaps] in ([], ["a"] if layout == "group first" else [])
    assert table.gaps or len(handled) == len(set(handled))
    if layout in ("pattern", "list"):
        assert handled == RATES + kept


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("publisher", ["user", "a"])
def test_each_restart_in_a_burst_begins_with_the_retained_values(start, layout, publisher):
    table = start("self", "on", LAYOUTS[layout])
    table.publish_in_order(RATES, publisher)
    table.pass_s(1)
    names = numbered(30, bad_every=7)
    burst = [*names[:20], "rate a 2", *names[20:]]
    table.publish_in_order(burst, publisher)
    table.pass_s(10)
    assert [each for each in table.done if each.isdigit()] == good_ones(names)
    for instance in range(2, len(table.servers) + 1):
        check_rates_before_orders(RATES + burst, table.by_instance[instance])


@pytest.mark.parametrize("kind", MOVING + OF_SINGLETON)
def test_only_consumer_loses_nothing_while_the_next_init_is_slow(start, kind):
    table = start(kind, "on", queue="g")
    table.start("b")
    table.init_s = 8
    table.feed(numbered(100), 0.1)
    table.pass_s(1)
    table.cluster.stop("a")
    table.pass_s(20)
    assert (sorted(table.done, key=int), table.gaps) == (numbered(100), [])


@pytest.mark.parametrize("kind", MOVING)
@pytest.mark.parametrize("nodes", ["a", "ab"])
def test_only_consumer_does_not_delay_the_stop_of_the_last_nodes(start, kind, nodes):
    table = start(kind, "on", queue="g")
    for node in nodes[1:]:
        table.start(node)
    for node in nodes:
        table.cluster.stop(node, wait=False)
    table.pass_s(3)
    assert list(table.cluster.running) == ["user"]


@pytest.mark.parametrize("kind", KINDS[1:])
def test_sigterm_loses_no_good_message_behind_bad_ones(start, kind):
    table = start(kind, "on")
    table.start("b")
    table.send("slow", 5.0)
    names = [f"bad {number}" for number in range(10)] + numbered(100)
    table.feed(names, 0)
    table.pass_s(1)
    table.cluster.stop("a")
    table.pass_s(5)
    copies_count = 2 if kind in ("async", "self", "name") else 1  # each node has subscribed
    assert Counter(table.done) == dict.fromkeys(["slow", *numbered(100)], copies_count)
