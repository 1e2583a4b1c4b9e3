"""Whole programs whose servers are handlers of a Bus: their crashes, timeouts, retries and shutdown."""

import asyncio
import io

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

bus = zc.AsyncBus("shop")
events = []


@pytest.fixture
def hosts():
    events.clear()
    with Simulation(1, ["a", "user"]) as simulation:
        simulation.start("user")
        yield simulation


def start(hosts, main):
    async def run():
        await main()
        await zc.forever()

    hosts.start("a", run)
    hosts.run_ms(3_000)


def send(hosts, verb, value, wait_s=0.2):
    async def call():
        try:
            return await getattr(bus, {"on": "publish", "consume": "enqueue", "serve": "request"}[verb])("t", value)
        except zc.ClusterError as error:
            return error

    result = hosts.run_on("user", call)
    hosts.run_ms(1_000 * wait_s)
    return result


def status(hosts, message_id):
    return hosts.run_on("user", lambda: bus.stored_queue("q").status(message_id))


async def register(verb, handler, **options):
    await getattr(bus, verb)("t", handler, **options, **({"queue": "q"} if verb == "consume" else {}))


class Clerk(zc.GenServer):
    async def init(self, verb="on", options=None):
        zc.trap_exits()
        await register(verb, self.take, **options or {})

    @zc.call(raises=KeyError)
    async def take(self, message):
        value = getattr(message, "value", message)
        if value == "crash":
            raise ZeroDivisionError("a bug")
        if value == "refuse":
            raise KeyError("no such item")
        if isinstance(value, float):
            events.append(zc.time_left_s())
            await asyncio.sleep(value)
        events.append(value)
        return zc.caller().method if value == "name" else None

    def terminate(self, reason):
        events.append(f"terminated by {type(reason).__name__}")


each_verb = pytest.mark.parametrize("verb", ["on", "serve", "consume"])


# --- crashes


async def watch_supervisor(*children, **options):
    async def watch():
        zc.trap_exits()
        await zc.Supervisor.start_link(list(children), **options)
        events.append(f"gave up: {(await zc.receive()).reason.detail}")

    zc.spawn(watch)


@each_verb
def test_supervisor_without_restarts_gives_up_at_a_bad_message(hosts, verb):
    start(hosts, lambda: watch_supervisor((Clerk, verb), max_restarts=0))
    send(hosts, verb, "crash")
    assert events == ["terminated by Crashed", "gave up: reached_max_restart_intensity"]


def test_direct_calls_of_a_handler_still_exhaust_the_restarts(hosts):
    async def crash():
        with pytest.raises(zc.ServerExited):
            await Clerk.at("clerk").take("crash")

    start(hosts, lambda: watch_supervisor(zc.ChildSpec("clerk", Clerk, name="clerk")))
    for _ in range(4):
        hosts.run_on("a", crash)
        hosts.run_ms(100)
    assert events[-1] == "gave up: reached_max_restart_intensity"


@each_verb
def test_telemetry_reports_each_crash_with_its_reason(hosts, verb):
    names = ["zmqcluster.gen_server.terminated", "zmqcluster.supervisor.report"]
    reports = []
    for name in names:
        zc.telemetry.attach("alerts", name, lambda event, fields: reports.append(fields["reason"]))
    try:
        options = {"retries": 0} if verb == "consume" else {}
        start(hosts, lambda: watch_supervisor((Clerk, verb, options), max_restarts=100))
        for _ in range(8):
            send(hosts, verb, "crash", wait_s=3)
    finally:
        for name in names:
            zc.telemetry.detach("alerts", name)
    seen = [(type(each), each.kind, each.text, each.trace.splitlines()[-1]) for each in reports]
    assert seen == [(zc.Crashed, "ZeroDivisionError", "a bug", "ZeroDivisionError: a bug")] * 16
    assert all(each.trace.startswith("Traceback (most recent call last):\n") for each in reports)


def test_caller_of_a_service_gets_the_same_errors(hosts):
    start(hosts, lambda: watch_supervisor((Clerk, "serve")))
    refusal, crash = send(hosts, "serve", "refuse"), send(hosts, "serve", "crash")
    assert isinstance(refusal, zc.RemoteError) and isinstance(refusal, KeyError) and "no such item" in str(refusal)
    assert type(crash) is zc.RemoteError and "a bug" in str(crash)


# --- the name of a served method


def test_served_method_keeps_its_name_for_its_observers(hosts):
    seen = []

    def observe(state, event, server):
        seen.append(event.message.method)

    def on_crash(event, fields):
        seen.append(fields["last_message"].method)

    start(hosts, lambda: watch_supervisor(zc.ChildSpec("clerk", Clerk, ("serve",), name="clerk")))
    assert send(hosts, "serve", "name") == "take"
    hosts.run_on("a", lambda: zc.sys.install("clerk", observe))
    send(hosts, "serve", "tea")
    assert set(seen) == {"take"}
    zc.telemetry.attach("alerts", "zmqcluster.gen_server.terminated", on_crash)
    try:
        seen.clear()
        hosts.run_on("a", lambda: zc.sys.no_debug("clerk"))
        send(hosts, "serve", "crash")
    finally:
        zc.telemetry.detach("alerts", "zmqcluster.gen_server.terminated")
    assert seen == ["take"]


def test_method_that_another_node_serves_sees_its_name(hosts):
    start(hosts, lambda: Clerk.start_link(name="clerk"))
    hosts.run_on("user", lambda: bus.serve("t", Clerk.at(("clerk", hosts.full_name("a"))).take))
    assert send(hosts, "serve", "name") == "take"


def test_method_takes_further_requests_from_its_mailbox_by_name(hosts):
    class Batcher(zc.GenServer):
        @zc.call
        async def first(self):
            other = await zc.receive(zc.Call, timeout_s=3)
            other.reply("batched")
            return other.method

        @zc.call
        def second(self):
            return "alone"

    async def main():
        batcher = await Batcher.start_link()
        await bus.serve("first", batcher.first)
        await bus.serve("second", batcher.second)

    async def ask_both():
        first = asyncio.create_task(bus.request("first"))
        await asyncio.sleep(1)
        return await bus.request("second"), await first

    start(hosts, main)
    assert hosts.run_on("user", ask_both) == ("batched", "second")


# --- timeouts and retries


def test_method_sees_the_timeout_of_its_consumer(hosts):
    start(hosts, lambda: watch_supervisor((Clerk, "consume", {"timeout_s": 30})))
    send(hosts, "consume", 0.0)
    assert events == [pytest.approx(30, abs=0.1), 0.0]


@pytest.mark.parametrize("is_within", [False, True])
def test_method_that_hangs_makes_its_message_a_dead_letter(hosts, is_within):
    async def main():
        clerk = await Hanging.start_link()
        handler, timeout_s = (clerk.take.within(2), None) if is_within else (clerk.take, 2)
        await bus.consume("t", handler, queue="q", timeout_s=timeout_s, retries=0)

    class Hanging(zc.GenServer):
        @zc.call
        async def take(self, message):
            await asyncio.Event().wait()

    start(hosts, main)
    assert status(hosts, send(hosts, "consume", 1, wait_s=4)) == "failed"


def test_reply_that_is_deferred_for_ever_frees_the_consumer(hosts):
    class Forgetful(zc.GenServer):
        async def init(self):
            self.callers = []
            await bus.consume("t", self.take, queue="q", timeout_s=2, retries=0)

        @zc.call
        def take(self, message):
            if message.value == "forget":
                self.callers.append(zc.caller())
                return zc.NoReply()
            return None

    start(hosts, Forgetful.start_link)
    ids = [send(hosts, "consume", "forget"), send(hosts, "consume", "next", wait_s=4)]
    assert [status(hosts, each) for each in ids] == ["failed", "done"]


@pytest.mark.parametrize("cause", ["own", "service", "server", "group"])
def test_error_outside_of_retry_on_is_a_dead_letter_at_once(hosts, cause):
    def reject(value):
        raise ValueError(value)

    async def handle(message):
        events.append(message.tries)
        if cause == "service":
            await bus.request("reject", 1)
        elif cause == "server":
            await Clerk.at("clerk").take("refuse")
        elif cause == "group":
            raise ExceptionGroup("both", [ValueError(), zc.NoMember("mail")])
        reject(1)

    async def main():
        await Clerk.start_link(name="clerk")
        await bus.serve("reject", reject)
        await bus.consume("t", handle, queue="q", retry_on=OSError)

    start(hosts, main)
    found = status(hosts, send(hosts, "consume", 1, wait_s=10))
    assert (found, [each for each in events if each != 1]) == ("failed", [])


# --- servers of each kind of parent


@each_verb
@pytest.mark.parametrize("parent", ["none", "server", "dynamic", "singleton"])
def test_server_can_register_under_any_parent(hosts, verb, parent):
    class Owner(zc.GenServer):
        async def init(self):
            await Clerk.start_link(verb)

        def _id_of(self, customer):
            return customer.number

    async def main():
        if parent == "none":
            await Clerk.start(verb)
        elif parent == "server":
            await Owner.start_link()
        elif parent == "dynamic":
            await (await zc.DynamicSupervisor.start_link()).start_child((Clerk, verb))
        else:
            supervisor = zc.ClusterSupervisor("singletons")
            await zc.Supervisor.start_link([supervisor, zc.Singleton(supervisor, "clerk", Clerk, verb)])

    start(hosts, main)
    send(hosts, verb, "tea")
    assert events == ["tea"]


# --- the graceful shutdown


@each_verb
def test_work_that_has_begun_finishes_before_the_cleanup_of_main(hosts, verb):
    async def main():
        await zc.Supervisor.start_link([bus, (Clerk, verb)])
        try:
            await zc.forever()
        finally:
            events.append("cleanup")

    start(hosts, main)
    hosts.spawn("user", getattr(bus, {"on": "publish", "consume": "enqueue", "serve": "request"}[verb]), "t", 3.0)
    hosts.run_ms(500)
    hosts.stop("a")
    assert events[1:] == [3.0, "cleanup", "terminated by Shutdown"]


@pytest.mark.parametrize("queue", [None, "motors"])
def test_function_is_not_called_after_the_cleanup_of_main(hosts, queue):
    class Scanner(zc.GenServer):
        def init(self):
            zc.send_after(0.1, zc.self(), "step")

        async def handle_info(self, message):
            await bus.publish("motor", "moved")
            zc.send_after(0.1, zc.self(), "step")

    async def move(message):
        events.append(message.value)

    async def main():
        await zc.Supervisor.start_link([bus, Clerk, Scanner])
        await bus.on("motor", move, queue=queue)
        try:
            await zc.forever()
        finally:
            events.append("parked")
            await asyncio.sleep(1)

    start(hosts, main)
    hosts.stop("a")
    assert events[-3:] == ["moved", "parked", "terminated by Shutdown"]


def test_main_cannot_start_a_handler_in_its_cleanup(hosts):
    async def main():
        await zc.Supervisor.start_link([bus, Clerk])
        try:
            await zc.forever()
        finally:
            with pytest.raises(zc.UsageError, match="is closed"):
                await bus.on("late", print)
            events.append("refused")

    start(hosts, main)
    hosts.stop("a")
    assert events == ["refused", "terminated by Shutdown"]


@pytest.mark.parametrize("timeout_s", [None, 30])
def test_close_waits_for_a_servers_request_that_is_answered_soon(hosts, timeout_s):
    class Asker(zc.GenServer):
        @zc.cast
        async def ask(self):
            events.append(await bus.request("slow", timeout_s=timeout_s))

    async def slow():
        await asyncio.sleep(1.5 if timeout_s is None else 10)
        return "answer"

    async def main():
        async with bus:
            (await Asker.start_link()).ask()
            await asyncio.sleep(0.1)

    hosts.run_on("user", lambda: bus.serve("slow", slow))
    start(hosts, main)
    hosts.run_ms(15_000)
    assert events == ["answer"]


# --- workers


class Account(zc.GenServer, durable="methods_in_programs.accounts"):
    total: int = 0

    async def init(self):
        events.append("started")
        await bus.on("t", self.pay)

    @zc.call
    def pay(self, message):
        self.total += 1
        return zc.Stop() if message.value == "close" else None

    @zc.call(read_only=True)
    def balance(self, _):
        return self.total, zc.caller().method


@pytest.mark.parametrize("shards", [None, 4])
def test_worker_that_has_stopped_itself_stays_stopped(hosts, shards):
    accounts = zc.Workers(Account, shards=shards)

    async def main():
        await zc.Supervisor.start_link([bus, accounts])
        await accounts["amy"].balance(0)

    start(hosts, main)
    send(hosts, "on", "close", wait_s=60)
    assert events == ["started"]


@pytest.mark.parametrize("shards", [None, 4])
def test_served_method_of_a_worker_sees_its_name(hosts, shards):
    accounts = zc.Workers(Account, shards=shards)

    async def main():
        await zc.Supervisor.start_link([bus, accounts])
        await bus.serve("t", accounts["amy"].balance)

    start(hosts, main)
    assert list(send(hosts, "serve", 0)) == [0, "balance"]


@pytest.mark.parametrize("needs", ["a file of main", "a later sibling"])
def test_server_under_steady_input_stops_before_what_it_needs(hosts, needs, caplog):
    class Sink(zc.GenServer):
        def init(self):
            zc.trap_exits()

        @zc.call
        def put(self):
            pass

        async def terminate(self, reason):
            await asyncio.sleep(0.05)

    class Writer(zc.GenServer):
        async def init(self, file):
            zc.trap_exits()
            self.file = file
            await bus.on("t", self.write)

        @zc.call
        async def write(self, message):
            if needs == "a file of main":
                self.file.write("x")
            else:
                await Sink.at("sink").put()

        def terminate(self, reason):
            events.append(type(reason).__name__)

    async def main():
        with io.StringIO() as file:
            await zc.Supervisor.start_link([bus, (Writer, file), zc.ChildSpec("sink", Sink, name="sink")])
            await zc.forever()

    async def feed():
        while True:
            await bus.publish("t", 1)
            await asyncio.sleep(0.01)

    start(hosts, main)
    hosts.spawn("user", feed)
    hosts.run_ms(1_000)
    hosts.stop("a")
    assert events == ["Shutdown"]
    assert "ERROR" not in caplog.text


class Tally(zc.GenServer):
    file = None

    async def init(self, method, queue):
        zc.trap_exits()
        self.count = 0
        for topic in ("t", "u"):
            await bus.on(topic, getattr(self, method), queue=queue)

    @zc.call
    def by_call(self, message):
        self.file.write("x")
        self.count += 1

    @zc.cast
    async def by_cast(self, message):
        await asyncio.sleep(0.005)
        self.file.write("x")
        self.count += 1

    def terminate(self, reason):
        events.append((type(reason).__name__, self.count))


@pytest.mark.parametrize(("method", "queue"), [("by_call", None), ("by_cast", None), ("by_call", "tallies")])
def test_singleton_under_steady_input_saves_its_state_although_main_has_closed_its_file(
    hosts, monkeypatch, tmp_path, caplog, method, queue
):
    class Slow(zc.GenServer):
        def init(self):
            zc.trap_exits()

        async def terminate(self, reason):
            await asyncio.sleep(1)

    async def main():
        servers = zc.ClusterSupervisor("servers")
        with Tally.file:
            await zc.Supervisor.start_link([bus, servers, zc.Singleton(servers, "tally", Tally, method, queue), Slow])
            await zc.forever()

    async def feed():
        while True:
            await bus.publish("t", 1)
            await bus.publish("u", 1)
            await asyncio.sleep(0.02)

    monkeypatch.setattr(Tally, "file", (tmp_path / "log").open("w"))
    start(hosts, main)
    hosts.spawn("user", feed)
    hosts.run_ms(1_000)
    hosts.stop("a")
    written = (tmp_path / "log").read_text()
    assert events == [("Shutdown", len(written))]
    assert written and "ERROR" not in caplog.text


def test_retained_value_reaches_the_last_instance_that_the_default_restart_limit_allows(hosts):
    class Device(zc.GenServer):
        async def init(self):
            await bus.on("t", self.configure)

        @zc.call
        def configure(self, message):
            events.append("try")
            if len(events) < 4:
                raise OSError("not ready")
            events.append("configured")

    hosts.run_on("user", lambda: bus.publish("t", 1, retain=True))
    start(hosts, lambda: zc.Supervisor.start_link([Device]))
    assert events == [*4 * ["try"], "configured"]
