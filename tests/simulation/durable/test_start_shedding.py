"""More new keys than a node can start: it keeps starting what it can, and the other calls get Overloaded."""

import asyncio
import random
from collections.abc import Iterator

import pytest

import zmqcluster as zc
from tests.support.durable.start_rush import HOST, OTHER, WEB, Rush, orders, rush
from tests.support.layouts import both_layouts

pytestmark = both_layouts

CAPACITY = 100  # starts a second


@pytest.fixture
def world() -> Iterator[Rush]:
    with rush() as world:
        yield world


def check_goodput(world: Rush, callers: str, times: float, timeout_s: float, seconds: int = 6, **options) -> None:
    """In the second half of the load, at least 80 % of the capacity is served, and all other calls are refused."""
    for caller in callers:
        world.begin(caller, times * CAPACITY / len(callers), seconds, timeout_s, **options)
    world.cluster.run_ms(seconds * 500)
    before = world.count()
    world.cluster.run_ms(seconds * 500)
    outcomes = world.count() - before
    assert outcomes.keys() == {"served", "Overloaded"}
    assert outcomes["served"] >= 0.8 * CAPACITY * seconds / 2
    world.cluster.run_ms(timeout_s * 1000 + 1_000)
    world.check_runs()


@pytest.mark.parametrize("times", [2, 10])
@pytest.mark.parametrize("caller", [HOST, OTHER, WEB])
def test_a_rush_on_a_slow_init_is_shed(world: Rush, caller: str, times: int) -> None:
    world.limit_init(0.05, slots=5)
    check_goodput(world, caller, times, 2.0, seconds=4)
    assert "more workers are to start than can start in time" in str(world.errors["Overloaded"])
    assert world.inits_count < 1.1 * world.count()["served"] + 100


@pytest.mark.parametrize(("caller", "times"), [(HOST, 2), (OTHER, 2), (WEB, 10)])
def test_a_rush_on_a_slow_store_is_shed(world: Rush, caller: str, times: int) -> None:
    world.store.load_s = 1 / CAPACITY
    check_goodput(world, caller, times, 2.0, seconds=10)


@pytest.mark.parametrize(("timeout_s", "seconds"), [(0.2, 6), (10.0, 14)])
def test_short_and_long_timeouts(world: Rush, timeout_s: float, seconds: int) -> None:
    world.limit_init(0.05, slots=5)
    check_goodput(world, WEB, 4, timeout_s, seconds)


def test_calls_with_an_idempotency_key_from_three_nodes(world: Rush) -> None:
    world.limit_init(0.05, slots=5)
    check_goodput(world, HOST + OTHER + WEB, 4, 1.0, once=True)


@pytest.mark.parametrize("caller", [OTHER, WEB])
def test_two_hosts_of_unequal_speed_are_both_kept_busy(caller: str) -> None:
    with rush("ab", max_awake=50) as world:
        world.limit_init(0.05, slots=1)
        world.limit_init(0.05, slots=4, host="b")
        check_goodput(world, caller, 4, 2.0)


def test_refusals_are_counted_and_end_with_the_load(world: Rush) -> None:
    world.limit_init(0.05, slots=5)
    check_goodput(world, HOST, 4, 1.0, seconds=4)
    counts = world.cluster.node(HOST).scheduler.hooks.overload.counts()
    assert counts == [("call_refused", orders.names.scope, world.count()["Overloaded"])]
    world.outcomes.clear()
    world.begin(HOST, 70, 0, 1.0)
    world.cluster.run_ms(2_000)
    assert world.count() == {"served": 70}


# --- what is not refused


@pytest.mark.parametrize("caller", [HOST, WEB])
def test_a_burst_that_fits_its_timeout_is_served(world: Rush, caller: str) -> None:
    world.limit_init(0.05, slots=5)
    world.begin(caller, 900, 0.5, 5.0)
    world.cluster.run_ms(6_000)
    assert world.count() == {"served": 450}


def test_of_a_larger_burst_the_rest_is_refused_and_not_started(world: Rush) -> None:
    world.limit_init(0.01, slots=5)
    world.begin(OTHER, 3_000, 0, 4.0)
    world.cluster.run_ms(10_000)
    outcomes = world.count()
    assert outcomes["served"] > 1_900 and outcomes["CallTimeout"] < 20 and world.inits_count < 2_100
    world.check_runs()


@pytest.mark.parametrize("init_s", [(1.0, 1.0), (0.2, 1.2)])
def test_slow_starts_that_run_side_by_side_are_served(world: Rush, init_s: tuple[float, float]) -> None:
    chance = random.Random(1)
    world.init_s = lambda: chance.uniform(*init_s)
    world.begin(OTHER, 20, 4, 3.0)
    world.cluster.run_ms(3_000)
    world.begin(OTHER, 1_500, 0, 3.0)
    world.cluster.run_ms(5_000)
    assert world.count() == {"served": 1_580}


def test_an_init_that_becomes_slow_is_no_overload(world: Rush) -> None:
    world.init_s = lambda: 0.005
    world.begin(OTHER, 200, 6, 3.0)
    world.cluster.run_ms(1_000)
    world.init_s = lambda: 1.0
    world.cluster.run_ms(8_000)
    assert world.count(since_s=3).keys() == {"served"} and world.count()["Overloaded"] < 100


def test_a_store_that_is_far_away_is_no_overload() -> None:
    with rush(request_s=0.1) as world:
        world.begin(WEB, 500, 3, 2.0)
        world.cluster.run_ms(6_000)
    assert world.count() == {"served": 1_500}


@pytest.mark.parametrize("limit", ["init", "store"])
def test_other_work_goes_on_in_a_rush(world: Rush, limit: str) -> None:
    """Workers that are awake answer, and casts, letters and calls without a timeout start theirs."""

    async def other_work() -> None:
        for number in range(20):
            await orders[f"warm {number}"].reserve.within(1.5)()
            orders[f"cast {number}"].note()
            await orders[f"letter {number}"].note.enqueue()
        await asyncio.gather(*(orders[f"patient {number}"].reserve.within(None)() for number in range(20)))
        await orders.start_many(f"asked {number}" for number in range(20))

    if limit == "init":
        world.limit_init(0.05, slots=5)
    else:
        world.store.load_s = 1 / CAPACITY
    world.begin(WEB, 5 * CAPACITY, 8, 2.0)
    world.cluster.run_ms(500)
    world.cluster.run_on(OTHER, other_work, within_ms=30_000)
    world.cluster.run_ms(15_000)
    assert world.count()["Overloaded"] > 1_000
    keys = [f"{kind} {number}" for kind in ("warm", "cast", "letter", "patient") for number in range(20)]
    assert [world.ran[key] for key in keys] == [1] * len(keys)


def test_an_outage_of_the_store_is_a_timeout_that_says_so(world: Rush) -> None:
    world.begin(OTHER, 200, 4, 2.0)
    world.cluster.run_ms(1_000)
    world.store.is_away = True
    world.cluster.run_ms(6_000)
    assert world.count(since_s=1.1).keys() == {"CallTimeout"}
    assert "the store cannot be reached" in str(world.errors["CallTimeout"])
    world.store.is_away = False
    world.cluster.run_ms(3_000)
    world.outcomes.clear()
    world.begin(OTHER, 200, 1, 2.0)
    world.cluster.run_ms(2_000)
    assert world.count() == {"served": 200}


def test_a_caller_that_retries_without_a_pause_lets_time_pass(world: Rush) -> None:
    async def insist() -> int:
        for refused_count in range(10_000):
            try:
                await orders["urgent"].reserve.within(0.2)()
                return refused_count
            except zc.Overloaded:
                pass
        return -1

    world.limit_init(0.05, slots=5)
    world.begin(HOST, 400, 1, 5.0)
    world.cluster.run_ms(1_000)
    assert world.cluster.run_on(HOST, insist, within_ms=10_000) > 0
