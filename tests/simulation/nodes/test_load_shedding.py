"""Goodput under overload: calls that can be answered in time are, and the others are refused at once.

A handler that holds the event loop moves the virtual clock.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.workers.call import CallRetries
from zmqcluster.testing import Simulation

pytestmark = both_layouts

SERVICE_S = 0.01
begun: Counter[int] = Counter()


def now_s() -> float:
    return asyncio.get_running_loop().time()


class Handlers(zc.GenServer):
    @zc.call(read_only=True)
    async def sleep(self, number: int, service_s: float = SERVICE_S) -> None:
        begun[number] += 1
        await asyncio.sleep(service_s)

    @zc.call(read_only=True)
    def compute(self, number: int, service_s: float = SERVICE_S) -> None:
        begun[number] += 1
        loop: Any = asyncio.get_running_loop()
        loop.advance(service_s)

    @zc.call
    def ping(self) -> str:
        return "pong"

    @zc.cast
    def note(self) -> None:
        pass


class Worker(Handlers, durable="test load shedding"):
    count: int = 0


workers = zc.Workers(Worker)


@dataclass
class Load:
    """Calls at a fixed rate, whatever their outcome."""

    answered: list[int] = field(default_factory=list)
    refused: dict[int, float] = field(default_factory=dict)  # number -> seconds until the caller knew
    timed_out: list[int] = field(default_factory=list)

    async def run(self, call: Callable[[int], Awaitable[Any]], per_s: float, duration_s: float) -> None:
        began_s, count = now_s(), 0
        while (elapsed_s := now_s() - began_s) < duration_s:
            while count <= elapsed_s * per_s:
                zc.spawn(self._call, call, count)
                count += 1
            await asyncio.sleep(0.002)

    async def _call(self, call: Callable[[int], Awaitable[Any]], number: int) -> None:
        began_s = now_s()
        try:
            await call(number)
            self.answered.append(number)
        except zc.Overloaded:
            self.refused[number] = now_s() - began_s
        except zc.CallTimeout:
            self.timed_out.append(number)


@contextmanager
def cluster() -> Iterator[Simulation]:
    async def main() -> None:
        await zc.joined(1, 10.0)
        await zc.Supervisor.start_link([workers])
        await zc.forever()

    begun.clear()
    with Simulation(seed=1, nodes=2, timing=zc.Timing.lan(), copy_messages=False) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(1_000)
        yield simulation


def start(simulation: Simulation, is_worker: bool, is_remote: bool) -> tuple[Any, str]:
    """Start a server. Return its handle, and the node of its callers."""
    if not is_worker:
        return simulation.run_on("a", Handlers.start), "b" if is_remote else "a"
    simulation.run_on("a", lambda: workers.start("k"))
    simulation.run_ms(100)
    pid = simulation.at("a", lambda: workers.names.whereis("k"))
    assert pid is not None
    return workers["k"], "b" if (pid.node[0] == "a") == is_remote else "a"


async def seconds_of(call: Callable[[], Awaitable[Any]]) -> float:
    began_s = now_s()
    await call()
    return now_s() - began_s


def check_goodput(
    simulation: Simulation,
    node: str,
    call: Callable[[int], Awaitable[Any]],
    factor: float,
    duration_s: float,
    service_s: float = SERVICE_S,
) -> Load:
    """Nine tenths of the capacity are answered, no refused call has run, and a second later nothing is left."""
    load, before_s = Load(), simulation.run_on(node, lambda: seconds_of(lambda: call(-1)))
    simulation.run_on(node, lambda: load.run(call, factor / service_s, duration_s), 60_000)
    assert len(load.answered) >= 0.9 * duration_s / service_s
    simulation.run_ms(1_000)
    assert simulation.run_on(node, lambda: seconds_of(lambda: call(-1))) < before_s + service_s
    assert load.refused
    assert not any(begun[number] for number in load.refused)
    return load


def reports(simulation: Simulation, node: str) -> Counter[str]:
    counts: Counter[str] = Counter()
    for reason, _, count in simulation.node(node).scheduler.hooks.overload.counts():
        counts[reason] += count
    return counts


@pytest.mark.parametrize(("factor", "duration_s"), [(2, 3), (10, 2), (100, 1)])
@pytest.mark.parametrize("method", ["sleep", "compute"])
@pytest.mark.parametrize("is_remote", [False, True], ids=["local", "remote"])
@pytest.mark.parametrize("is_worker", [False, True], ids=["server", "worker"])
def test_goodput_holds(is_worker: bool, is_remote: bool, method: str, factor: int, duration_s: float) -> None:
    with cluster() as simulation:
        server, node = start(simulation, is_worker, is_remote)
        load = check_goodput(simulation, node, lambda n: getattr(server, method).within(0.2)(n), factor, duration_s)
        waits_s = sorted(load.refused.values())
        assert waits_s[len(waits_s) * 9 // 10] < (0.01 if method == "sleep" else 0.1)  # the callers share the clock
        assert len(load.timed_out) < 0.1 * len(load.refused)
        assert (reports(simulation, "a") + reports(simulation, "b"))["call_refused"] >= len(load.refused)


@pytest.mark.parametrize(("factor", "duration_s"), [(2, 7), (10, 2)])
@pytest.mark.parametrize("method", ["sleep", "compute"])
def test_default_timeout_leaves_no_standing_queue(method: str, factor: int, duration_s: float) -> None:
    with cluster() as simulation:
        server, node = start(simulation, is_worker=False, is_remote=True)
        check_goodput(simulation, node, getattr(server, method), factor, duration_s)


def test_goodput_holds_if_service_times_vary() -> None:
    draw = random.Random(1)
    with cluster() as simulation:
        server, node = start(simulation, is_worker=False, is_remote=True)
        load, work_s = Load(), [draw.expovariate(1 / SERVICE_S) for _ in range(3_000)]
        simulation.run_on(node, lambda: load.run(lambda n: server.sleep.within(0.2)(n, work_s[n]), 500, 5), 60_000)
        assert sum(work_s[number] for number in load.answered) >= 0.9 * 5


@pytest.mark.parametrize(("count", "timeout_s", "duration_s"), [(20, 0.2, 3), (500, 0.2, 3), (20, 5.0, 7)])
@pytest.mark.parametrize("node", ["a", "b"], ids=["local", "remote"])
def test_goodput_holds_at_twice_the_capacity_of_a_node(
    node: str, count: int, timeout_s: float, duration_s: float
) -> None:
    async def start_all() -> list[Handlers]:
        return [await Handlers.start() for _ in range(count)]

    with cluster() as simulation:
        servers = simulation.run_on("a", start_all)
        check_goodput(simulation, node, lambda n: servers[n % count].compute.within(timeout_s)(n), 2, duration_s)


@pytest.mark.parametrize("method", ["sleep", "compute"])
def test_other_servers_of_the_node_keep_answering(method: str) -> None:
    with cluster() as simulation:
        flooded, other = simulation.run_on("a", Handlers.start), simulation.run_on("a", Handlers.start)
        simulation.spawn("b", Load().run, getattr(flooded, method), 1_000, 2)
        for _ in range(20):
            assert simulation.run_on("b", lambda: seconds_of(other.ping)) < 0.1
            simulation.run_ms(50)


@pytest.mark.parametrize("method", ["sleep", "compute"])
@pytest.mark.parametrize("node", ["a", "b"], ids=["local", "remote"])
def test_burst_that_fits_its_timeout_is_not_refused(node: str, method: str) -> None:
    """The service time is known when most of it comes."""
    with cluster() as simulation:
        server, load = simulation.run_on("a", Handlers.start), Load()
        simulation.run_on(node, lambda: load.run(getattr(server, method), 1_000, 0.48))
        simulation.run_ms(5_000)
        assert len(load.answered) > 450
        assert (load.refused, load.timed_out) == ({}, [])


def test_rest_of_a_burst_that_is_too_long_learns_that_it_did_not_run() -> None:
    async def main() -> list[Any]:
        calls = [server.sleep.within(1.0)(number, 0.07) for number in range(100)]
        return await asyncio.gather(*calls, return_exceptions=True)

    with cluster() as simulation:
        server = simulation.run_on("a", Handlers.start)
        outcomes = simulation.run_on("a", main)
        assert [type(each) for each in outcomes] == [type(None)] * 14 + [zc.Overloaded] * 86
        assert len(begun) == 14


def test_idle_server_does_not_judge_a_burst_by_earlier_slow_calls() -> None:
    with cluster() as simulation:
        server = simulation.run_on("a", Handlers.start)
        simulation.run_on("a", lambda: asyncio.gather(*(server.sleep(0, 0.2) for _ in range(10))))
        simulation.run_on("a", lambda: asyncio.gather(*(server.sleep(1, 0.0) for _ in range(200))))
        assert begun[1] == 200


def test_gaps_in_the_load_do_not_let_the_queue_grow_again() -> None:
    with cluster() as simulation:
        server = simulation.run_on("a", Handlers.start)
        for _ in range(8):
            simulation.run_on("b", lambda: Load().run(server.sleep, 250, 1.6))
            simulation.run_ms(400)
        simulation.run_ms(600)
        assert simulation.run_on("b", lambda: seconds_of(server.ping)) < SERVICE_S


def test_one_slow_call_refuses_nobody() -> None:
    async def main() -> None:
        await asyncio.gather(server.sleep(0, 0.001), later(0.0, 3.0, 1), later(3.0005, 0.001, 1_000))

    async def later(delay_s: float, service_s: float, count: int) -> None:
        await asyncio.sleep(delay_s)
        await asyncio.gather(*(server.sleep(0, service_s) for _ in range(count)))

    with cluster() as simulation:
        server = simulation.run_on("a", Handlers.start)
        simulation.run_on("a", main)
        assert begun[0] == 1_002


def test_quick_messages_are_not_judged_by_a_slow_method() -> None:
    async def main() -> list[str]:
        await Load().run(server.sleep, 200, 0.5)
        for _ in range(5_000):
            server.note()
        return await asyncio.gather(*(server.ping() for _ in range(5_000)))

    with cluster() as simulation:
        server = simulation.run_on("a", Handlers.start)
        assert simulation.run_on("a", main) == ["pong"] * 5_000


def test_empty_queue_admits_a_method_that_was_too_slow() -> None:
    with cluster() as simulation:
        server, load = simulation.run_on("a", Handlers.start), Load()
        simulation.run_on("a", lambda: load.run(lambda n: server.sleep.within(0.2)(n, 0.3), 50, 3))
        assert load.refused
        simulation.run_ms(600)
        assert simulation.run_on("a", lambda: seconds_of(lambda: server.sleep.within(0.2)(0))) < 0.02


def test_patient_call_is_admitted_during_overload() -> None:
    with cluster() as simulation:
        server = simulation.run_on("a", Handlers.start)
        simulation.spawn("b", Load().run, server.sleep, 1_000, 2)
        simulation.run_ms(1_500)
        simulation.run_on("b", lambda: asyncio.gather(*(server.sleep.within(30.0)(-1) for _ in range(200))))
        assert begun[-1] == 200


@pytest.mark.parametrize("node", ["a", "b"], ids=["local", "remote"])
def test_refusal_names_the_server_and_the_queue(node: str) -> None:
    text = r"Handlers <.*> is overloaded: .* in time; 1\d\d messages wait\. The call sleep\(\.\.\.\) did not run\."
    with cluster() as simulation:
        server = simulation.run_on("a", Handlers.start)
        simulation.run_on(node, lambda: Load().run(server.sleep, 1_000, 0.2))
        with pytest.raises(zc.Overloaded, match=text) as found:
            simulation.run_on(node, lambda: server.sleep.within(1.0)(-1))
        assert (found.value.server, found.value.timeout_s) == (server.pid, 1.0)


def test_caller_that_retries_without_a_pause_does_not_hold_the_loop() -> None:
    async def insist() -> int:
        for count in range(10_000):
            try:
                await server.sleep.within(0.1)(-1)
            except zc.CallTimeout:
                continue
            return count
        return -1

    with cluster() as simulation:
        server = simulation.run_on("a", Handlers.start)
        simulation.run_on("a", lambda: Load().run(server.sleep, 500, 0.1))
        assert simulation.run_on("a", insist) > 0


def test_workers_do_not_retry_a_refused_call() -> None:
    """The method is read-only, so other timeouts would be retried."""
    with cluster() as simulation:
        worker, node = start(simulation, is_worker=True, is_remote=True)
        load = check_goodput(simulation, node, worker.sleep, 10, 2)
        assert (reports(simulation, "a") + reports(simulation, "b"))["call_refused"] == len(load.refused)


def test_refusal_after_a_try_that_may_have_run_is_a_plain_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    def send(attempts: CallRetries, pid: zc.Pid) -> None:
        is_retry = attempts._unsure is not None
        raise zc.Overloaded(pid, 5.0, 7, "it is slow") if is_retry else zc.ServerExited(pid, zc.Killed())

    with cluster() as simulation:
        worker, node = start(simulation, is_worker=True, is_remote=True)
        monkeypatch.setattr(CallRetries, "_send_to", send)
        with pytest.raises(zc.CallTimeout, match="may still run") as found:
            simulation.run_on(node, worker.ping.once("key"))
        assert type(found.value.__cause__) is zc.Overloaded
