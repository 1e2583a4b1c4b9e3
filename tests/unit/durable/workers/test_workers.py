"""Workers: classes that cannot be workers, calls that are repeated, and calls and casts that start a worker."""

import asyncio
import logging

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, only_without_shards
from zmqcluster.otp.child_spec import child_specs
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.testing import Simulation

pytestmark = both_layouts


class Room(zc.GenServer, durable="test rooms"):
    guests: int = 0

    def init(self, name: str) -> None: ...


class Plain(zc.GenServer): ...


@pytest.mark.parametrize(
    ("server", "problem"),
    [(Plain, "would lose its state"), (Room, "own_key"), (Room.init, "takes a durable GenServer")],
)
def test_the_error_says_what_a_worker_needs(server: type[zc.GenServer], problem: str) -> None:
    with pytest.raises(zc.ConfigError, match=problem):
        zc.Workers(server)


def test_an_option_that_belongs_to_the_class_is_refused_at_once() -> None:
    class Guest(zc.GenServer, durable="test guests"):
        name: str = ""

    with pytest.raises(zc.ConfigError, match="class Guest: sleep_after_s = "):
        zc.Workers(Guest, sleep_after_s=3.0)  # type: ignore[call-arg]


class Counter(zc.GenServer, durable="test counters that start late"):
    roll_back_refusals = False
    count: int = 0

    @zc.call
    def add(self) -> int:
        self.count += 1
        return self.count

    @zc.cast
    def note(self) -> None:
        self.count += 1

    @zc.call
    async def add_and_ask(self, server: str) -> None:
        self.count += 1
        try:
            await zc.call(server, "question", 0.1)
        except zc.ClusterError as error:
            raise zc.Refusal(error) from None


async def test_the_timeout_of_a_call_covers_the_start_of_its_worker(node: zc.Node) -> None:
    node.store = MemoryStore(delay_s=8.0)
    counters, now_s = zc.Workers(Counter), asyncio.get_running_loop().time
    await zc.Supervisor.start_link([counters])
    began_s = now_s()
    with pytest.raises(zc.CallTimeout):
        await counters["x"].add.within(1.0)()
    assert now_s() - began_s == pytest.approx(1.0, abs=0.1)
    assert await counters["x"].add.within(40.0)() == 1


async def test_a_call_is_not_repeated_if_its_method_passes_on_the_error_of_another_call(node: zc.Node) -> None:
    counters = zc.Workers(Counter)
    await zc.Supervisor.start_link([counters])
    with pytest.raises(zc.NoProcessError, match="nobody"):
        await counters["x"].add_and_ask("nobody")
    zc.register("silent")
    with pytest.raises(zc.CallTimeout, match="silent"):
        await counters["x"].add_and_ask.once("key")("silent")
    assert await counters["x"].add() == 3


async def test_the_timeout_of_a_call_covers_the_casts_before_it(node: zc.Node) -> None:
    node.store = MemoryStore(delay_s=4.0)
    counters, now_s = zc.Workers(Counter), asyncio.get_running_loop().time
    await zc.Supervisor.start_link([counters])
    began_s = now_s()
    counters["x"].note()
    with pytest.raises(zc.CallTimeout, match="has not answered since"):
        await counters["x"].add.within(1.5)()
    assert now_s() - began_s == pytest.approx(1.5, abs=0.1)
    assert await counters["x"].add.within(40.0)() == 2


async def test_casts_wait_for_a_worker_whose_store_is_slow(node: zc.Node) -> None:
    node.store = MemoryStore(delay_s=8.0)
    counters = zc.Workers(Counter)
    await zc.Supervisor.start_link([counters])
    counters["x"].note()
    assert await counters["x"].add.within(60.0)() == 2


class Log(zc.GenServer, durable="test logs"):
    lines: tuple[str, ...] = ()

    @zc.cast
    def write(self, text: str, method: str = "") -> None:
        self.lines += (text + method,)

    @zc.call
    def read(self) -> tuple[str, ...]:
        return self.lines


async def test_casts_before_while_and_after_a_worker_starts_arrive_in_order(node: zc.Node) -> None:
    node.store = MemoryStore(delay_s=0.01)
    logs = zc.Workers(Log)
    await zc.Supervisor.start_link([logs])
    for number in range(100):
        logs["x"].write(str(number), method="!")
        await asyncio.sleep(0.001)
    assert await logs["x"].read() == tuple(f"{number}!" for number in range(100))


def test_a_worker_has_only_the_typed_methods_of_its_class() -> None:
    with pytest.raises(AttributeError, match="Log has no call or cast 'lines'"):
        _ = zc.Workers(Log)["x"].lines


def test_iteration_and_in_raise_a_type_error_that_points_to_states() -> None:
    counters, advice = zc.Workers(Counter), r"zc\.states\('test counters that start late'\)"
    with pytest.raises(TypeError, match=advice):
        iter(counters)
    with pytest.raises(TypeError, match=advice):
        _ = "a" in counters
    with pytest.raises(zc.ConfigError, match="children are a list"):
        list(child_specs(counters))


@pytest.mark.parametrize(("count", "words"), [(1, "1 child"), (2, "2 children")])
@only_without_shards
def test_failover_is_logged_with_the_right_plural(count: int, words: str, caplog: pytest.LogCaptureFixture) -> None:
    counters = zc.Workers(Counter)

    async def main() -> None:
        await zc.Supervisor.start_link([counters])
        await zc.forever()

    with caplog.at_level(logging.INFO, "zmqcluster"), Simulation(seed=1, nodes=2) as simulation:
        simulation.start("b", main)
        simulation.run_ms(10_000)
        simulation.run_on("b", lambda: counters.start_many(map(str, range(count))))
        simulation.start("a", main)
        simulation.run_ms(10_000)
        simulation.crash("b")
        simulation.run_ms(10_000)
    assert f"starting {words} of the lost node" in caplog.text
