"""Requests and streams between nodes whose caller cancels, times out or is lost, or whose server stops or is lost."""

import asyncio
from contextlib import suppress

import pytest

import zmqcluster as zc
from zmqcluster.bus.services.caller import ServiceCaller
from zmqcluster.testing import Simulation

WAYS_TO_GO = [("a", "cancel"), ("a", "timeout"), ("a", "close")]
WAYS_TO_GO += [("b", way) for way in ("cancel", "timeout", "close", "crash", "cut")]


class Lab:
    """Three nodes. Each server and each caller has a Bus of its own."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.events = []

    def serve(self, name, function, **options):
        async def main():
            return await zc.AsyncBus("lab").serve("work", function, **options)

        service = self.cluster.run_on(name, main)
        self.cluster.run_ms(500)
        return service

    def call(self, name, use, *arguments, **options):
        """Start ``use(bus, ...)``. Return its bus and its task."""

        async def main():
            bus = zc.AsyncBus("lab")
            return bus, asyncio.create_task(self._record(use(bus, *arguments, **options)))

        caller = self.cluster.run_on(name, main)
        self.cluster.run_ms(200)
        return caller

    async def _record(self, call):
        try:
            await call
        except zc.ClusterError as error:
            self.events.append(type(error))

    def call_and_go(self, name, way, use, *arguments):
        bus, task = self.call(name, use, *arguments, timeout_s=1 if way == "timeout" else None)
        if way == "cancel":
            self.cluster.run_on(name, task.cancel)
        elif way == "close":
            self.cluster.run_on(name, bus.close)
        elif way == "crash":
            self.cluster.crash(name)
        elif way == "cut":
            self.cluster.cut({name}, {"a", "c"})
        self.cluster.run_ms(30_000 if way in ("crash", "cut") else 1_000)

    async def work(self, label, work_s):
        self.events.append(f"{label} begins")
        try:
            await asyncio.sleep(work_s)
        except asyncio.CancelledError:
            await asyncio.sleep(0.05)
            self.events.append(f"{label} is cancelled")
            raise

    async def steps(self, label, count, step_s):
        for number in range(count):
            await self.work(f"{label}{number}", step_s)
            yield number

    async def read(self, bus, *arguments, pause_s=0, **options):
        async with bus.stream("work", *arguments, **options) as items:
            async for item in items:
                self.events.append(item)
                await asyncio.sleep(pause_s)
        self.events.append("end")

    def texts(self):
        return [event for event in self.events if isinstance(event, str)]

    def items(self):
        return [event for event in self.events if isinstance(event, int)]


async def request(bus, *arguments, timeout_s=None):
    await bus.request("work", *arguments, timeout_s=timeout_s)


@pytest.fixture
def lab(caplog):
    with Simulation(0, list("abc")) as cluster:
        for name in cluster.names:
            cluster.start(name, zc.forever)
        cluster.run_ms(1_000)
        yield Lab(cluster)
        assert "failed" not in caplog.text and "Traceback" not in caplog.text


@pytest.mark.parametrize(("name", "way"), WAYS_TO_GO)
def test_a_request_that_has_not_begun_is_withdrawn(lab, name, way):
    lab.serve("a", lab.work)
    lab.call("c", request, "first", 40)
    lab.call("a", request, "local", 0)
    lab.call("c", request, "remote", 0)
    lab.call_and_go(name, way, request, "gone", 0)
    lab.cluster.run_ms(40_000)
    assert lab.texts() == ["first begins", "local begins", "remote begins"]


def test_a_request_that_times_out_while_its_server_is_blocked_does_not_run(lab):
    lab.serve("a", lab.work)
    lab.call("b", request, "first", 0)
    lab.cluster.block("a")
    lab.call_and_go("b", "timeout", request, "gone", 0)
    lab.cluster.resume("a")
    lab.cluster.run_ms(1_000)
    assert lab.events == ["first begins", zc.CallTimeout]


@pytest.mark.parametrize("cancellable", [False, True])
@pytest.mark.parametrize(("name", "way"), WAYS_TO_GO)
def test_only_a_cancellable_function_is_cancelled(lab, name, way, cancellable):
    lab.serve("a", lab.work, cancellable=cancellable, concurrency=2)
    lab.call("c", request, "other", 100)
    lab.call_and_go(name, way, request, "gone", 100)
    assert lab.texts() == ["other begins", "gone begins", *["gone is cancelled"] * cancellable]
    assert zc.RemoteError not in lab.events


def test_a_plain_function_is_not_cancellable(lab):
    with pytest.raises(zc.ConfigError, match="async def"):
        lab.serve("a", print, cancellable=True)


@pytest.mark.parametrize(("name", "way"), WAYS_TO_GO)
def test_a_generator_is_closed_when_its_reader_has_gone(lab, name, way):
    lab.serve("a", lab.steps)
    lab.call_and_go(name, way, lab.read, "gone", 2, 100)
    lab.call("c", lab.read, "next", 1, 0)
    assert lab.texts() == ["gone0 begins", "gone0 is cancelled", "next0 begins", "end"]


@pytest.mark.parametrize(("name", "way"), WAYS_TO_GO)
def test_a_stream_waits_for_its_turn_and_is_withdrawn(lab, name, way):
    lab.serve("a", lab.steps)
    lab.call("c", lab.read, "first", 1, 40, timeout_s=None)
    lab.call("c", lab.read, "next", 1, 0, timeout_s=None)
    lab.call_and_go(name, way, lab.read, "gone", 1, 0)
    assert lab.texts() == ["first0 begins"]
    lab.cluster.run_ms(40_000)
    assert sorted(lab.texts()) == ["end", "end", "first0 begins", "next0 begins"]


def test_a_stream_that_is_given_up_without_a_withdrawal_frees_its_place(lab, monkeypatch):
    """None is sent if the caller is cancelled just as its call times out, and a server under pressure refuses one."""
    monkeypatch.setattr(ServiceCaller, "withdraw", lambda *_: None)

    async def give_up(bus):
        await lab.read(bus, "first", 0, 0)
        lab.cluster.stall("a")
        with suppress(TimeoutError):
            async with asyncio.timeout(0.1):
                await lab.read(bus, "gone", 1, 0)

    lab.serve("a", lab.steps)
    lab.call("b", give_up)
    lab.cluster.resume("a")
    lab.call("b", lab.read, "next", 1, 0)
    lab.cluster.run_ms(10_000)
    assert lab.events == ["end", "next0 begins", 0, "end"]


@pytest.mark.parametrize("stage", ["start", "item"])
def test_the_timeout_of_a_stream_is_counted(lab, stage):
    lab.serve("a", lab.steps)
    if stage == "start":
        lab.call("c", lab.read, "first", 1, 40, timeout_s=None)

    async def read_and_count(bus):
        with pytest.raises(zc.CallTimeout):
            await lab.read(bus, "late", 1, 40, timeout_s=1)
        await asyncio.sleep(0.1)
        lab.events.append(bus._lifetime.running().endpoint.services.caller.timeouts.totals()[0])

    lab.call("b", read_and_count)
    lab.cluster.run_ms(2_000)
    assert lab.items() == [1]


def test_a_withdrawal_ends_no_other_stream_of_its_node(lab):
    lab.serve("a", lab.steps)
    lab.call("a", lab.read, "first", 3, 1)
    lab.call_and_go("a", "cancel", lab.read, "gone", 1, 0)
    lab.cluster.run_ms(3_000)
    assert lab.items() == [0, 1, 2] and lab.events[-1] == "end"


def test_a_stream_goes_to_a_server_that_is_free(lab):
    lab.serve("a", lab.steps)
    lab.serve("b", lab.steps)
    lab.call("c", lab.read, "long", 100, 1)
    for _ in range(4):
        lab.call("c", lab.read, "short", 1, 0)
    assert lab.events.count("end") == 4


@pytest.mark.parametrize("what", ["service", "node"])
def test_a_graceful_stop_finishes_the_streams_of_slow_readers(lab, what):
    service = lab.serve("a", lab.steps)
    for _ in range(2):
        lab.call("b", lab.read, "scan", 300, 0, pause_s=0.02, timeout_s=None)
    if what == "service":
        lab.cluster.run_on("a", service.stop)
    else:
        lab.cluster.stop("a")
    lab.cluster.run_ms(20_000)
    assert lab.events.count("end") == 2 and sorted(lab.items()) == sorted([*range(300)] * 2)


@pytest.mark.parametrize("pause_s", [0, 20])
@pytest.mark.parametrize("fault", ["crash", "cut", "stop"])
def test_the_end_of_a_server_is_an_error_after_the_items(lab, fault, pause_s):
    service = lab.serve("a", lab.steps)
    lab.call("b", lab.read, "scan", 10**6, 1, pause_s=pause_s, timeout_s=None)
    lab.cluster.run_ms(3_000)
    if fault == "crash":
        lab.cluster.crash("a")
    elif fault == "cut":
        lab.cluster.cut({"a"}, {"b", "c"})
    else:
        lab.cluster.spawn("a", service.stop)
    lab.cluster.run_ms(1_000_000 if (fault, pause_s) == ("stop", 20) else 60_000)
    [error] = [event for event in lab.events if isinstance(event, type)]
    assert error is (zc.ServerExited if fault == "stop" else zc.NoConnectionError)
    assert "end" not in lab.events and lab.items() == list(range(len(lab.items()))) != []
