"""Cycles of full subscriptions: those through a request keep moving, and a certain deadlock raises in one call."""

import asyncio

import pytest

import zmqcluster as zc
from tests.simulation.bus.test_back_pressure import (  # noqa: F401
    COUNT,
    LIMIT,
    Feed,
    alone_and_in_a_group,
    first_call_takes,
    in_each_layout,
    start_reader,
    start_task,
    trio,
)
from tests.simulation.bus.test_waiting_publishers import take
from tests.support.bus.bus_world import SCOPE

# ruff: noqa: F811

pytestmark = pytest.mark.usefixtures("quiet")

plain_and_waiting = pytest.mark.parametrize("wait", [None, True])


def start_worker(world, name="b", kind="handler", *, queue=None, wait=None, source="tasks", target="results"):
    """Return the list of its gaps and errors."""

    async def work(task):
        try:
            await world.buses[name].publish(target, task.value, wait=wait)
        except zc.Overloaded as error:
            problems.append(error)

    problems = start_reader(world, name, kind, work, source, queue=queue)
    return problems


async def scatter(bus, wait=None, count=COUNT, topic="tasks"):
    for number in range(count):
        await bus.publish(topic, number, wait=wait)
        await asyncio.sleep(0.001)


async def scatter_with_gather(bus, wait=None):
    await scatter(bus, wait, 3 * LIMIT // 2)
    await asyncio.gather(*[scatter(bus, wait) for _ in range(3)])


async def scatter_in_group(bus, wait=None):
    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(3):
                group.create_task(scatter(bus, wait))
    except* zc.Overloaded as errors:
        [error] = errors.exceptions
    raise error


def start_script(world, work, **options):
    """It publishes its tasks, and only then reads their results."""

    async def run():
        async with world.buses["a"].subscribe("results"):
            await work(world.buses["a"], **options)

    return start_task(world, "a", run())


def error_within_15_s(world, task):
    world.cluster.run_ms(15_000)
    with pytest.raises(zc.Overloaded) as raised:
        task.result()
    return str(raised.value)


# --- certain cycles


@alone_and_in_a_group
@pytest.mark.parametrize("result_wait", [None, True])
@plain_and_waiting
def test_a_script_that_reads_its_results_too_late_gets_an_error(trio, queue, wait, result_wait):
    problems = start_worker(trio, queue=queue, wait=result_wait)
    text = error_within_15_s(trio, start_script(trio, scatter, wait=wait))
    assert text.startswith("The cycle of a, b is overloaded") and "this one to 'tasks'" in text
    assert problems == []


@in_each_layout
@pytest.mark.parametrize("kind", ["loop", "method"])
def test_the_error_names_all_programs_of_the_cycle(trio, kind):
    problems = start_worker(trio, "b", "handler", target="middle"), start_worker(trio, "c", kind, source="middle")
    assert "The cycle of a, b, c is" in error_within_15_s(trio, start_script(trio, scatter))
    assert problems == ([], [])


@pytest.mark.parametrize("work", [scatter_with_gather, scatter_in_group])
def test_a_task_that_only_awaits_publishing_tasks_is_part_of_a_cycle(trio, work):
    start_worker(trio)
    error_within_15_s(trio, start_script(trio, work))


@plain_and_waiting
def test_a_group_is_part_of_a_cycle_if_all_its_consumers_are(trio, wait):
    for name in "abc":
        start_worker(trio, name, queue="workers", wait=wait)
    error_within_15_s(trio, start_script(trio, scatter, wait=wait, count=2 * COUNT))


@pytest.mark.parametrize("workers", ["b", "bc", "abc"])
def test_a_cycle_ends_although_a_hung_viewer_holds_the_same_calls(trio, workers):
    start_reader(trio, "c", "handler", first_call_takes(1_000, []), "results")
    for name in workers:
        start_worker(trio, name, queue="workers")
    error_within_15_s(trio, start_script(trio, scatter, count=3 * COUNT))


@pytest.mark.parametrize("kind", ["handler", "loop"])
def test_a_reader_may_publish_through_another_bus_and_other_tasks(trio, kind):
    other = trio.run("b", zc.AsyncBus(SCOPE).__aenter__)

    async def work(task):
        await asyncio.gather(other.publish("results", task.value), other.publish("audit", task.value))

    start_reader(trio, "b", kind, work, "tasks")
    error_within_15_s(trio, start_script(trio, scatter))


@plain_and_waiting
def test_a_loop_that_fills_its_own_subscription_gets_an_error(trio, wait):
    async def crawl():
        async with trio.buses["a"].subscribe("tasks") as tasks:
            await trio.buses["a"].publish("tasks", 0)
            async for _ in tasks:
                await scatter(trio.buses["a"], wait)

    assert "The cycle of a is" in error_within_15_s(trio, start_task(trio, "a", crawl()))


@plain_and_waiting
def test_in_a_cycle_of_handlers_one_message_fails_and_nothing_is_dropped(trio, wait):
    sent, got, errors = [], [], []

    def flood(name, target):
        async def on_message(message):
            got.append(message.value)
            await asyncio.sleep(0.1 * (message.value == "go"))
            try:
                for number in range(3 * LIMIT if message.value == "go" else 0):
                    await trio.buses[name].publish(target, (name, number), wait=wait)
                    sent.append((name, number))
                    await asyncio.sleep(0.001)
            except zc.Overloaded:
                errors.append(name)

        return on_message

    gaps = [start_reader(trio, name, "handler", flood(name, target), source) for name, source, target in ("btu", "cut")]
    trio.publish("go", topic="t")
    trio.publish("go", topic="u")
    trio.cluster.run_ms(15_000)
    assert (errors, gaps) == (["b"], [[], []])
    assert sorted(got[2:]) == sorted(sent) and ("c", 3 * LIMIT - 1) in got


def test_a_publisher_that_only_feeds_a_cycle_gets_no_error(trio):
    start_worker(trio)
    script = start_script(trio, scatter)
    outsider = Feed(trio, range(COUNT), name="c", topic="tasks")
    error_within_15_s(trio, script)
    assert outsider.count_after() == COUNT


# --- cycles that may still end by themselves


def reads_in_a_slow_loop(results, got):
    async def read():
        async for result in results:
            await first_call_takes(30, got)(result)

    return read()


async def begins_to_read_late(results, got):
    await asyncio.sleep(30)
    async for result in results:
        got.append(result.value)


async def gets_slowly(results, got):
    while True:
        await first_call_takes(30, got)(await results.get())


@pytest.mark.parametrize(
    ("read", "wait"),
    [(reads_in_a_slow_loop, None), (reads_in_a_slow_loop, True), (begins_to_read_late, True), (gets_slowly, True)],
)
def test_no_call_raises_while_another_task_may_still_read(trio, wait, read):
    got, problems = [], start_worker(trio, wait=wait)

    async def run():
        async with trio.buses["a"].subscribe("results") as results, asyncio.TaskGroup() as group:
            group.create_task(read(results, got))
            await scatter(trio.buses["a"], wait)

    start_task(trio, "a", run())
    trio.cluster.run_ms(35_000)
    assert (got, problems) == (list(range(COUNT)), [])


@plain_and_waiting
def test_no_call_raises_while_one_consumer_of_the_group_is_at_work(trio, wait):
    problems = start_worker(trio, queue="workers", wait=wait)
    start_reader(trio, "c", "handler", first_call_takes(30, []), "tasks", queue="workers")
    script = start_script(trio, scatter, wait=wait)
    trio.cluster.run_ms(29_000)
    assert script.done() != bool(wait)  # plain results are dropped instead
    trio.cluster.run_ms(6_000)
    assert (script.result(), problems) == (None, [])


def test_no_call_raises_for_a_handler_whose_background_task_waits(trio):
    floods = []

    async def work(_):
        if not floods:
            floods.append(asyncio.create_task(scatter(trio.buses["b"], topic="results")))
            await asyncio.sleep(30)

    start_reader(trio, "b", "handler", work, "tasks")
    script = start_script(trio, scatter)
    trio.cluster.run_ms(33_000)
    assert script.result() is None


def test_no_call_raises_for_a_task_that_has_started_another_reader(trio):
    got = []
    start_worker(trio, wait=True)

    async def run():
        async with trio.buses["a"].subscribe("results") as results, asyncio.TaskGroup() as group:
            await scatter(trio.buses["a"], count=1)
            await results.get()
            group.create_task(begins_to_read_late(results, got))
            await scatter(trio.buses["a"], wait=True)

    start_task(trio, "a", run())
    trio.cluster.run_ms(35_000)
    assert got == list(range(COUNT))


def test_a_subscription_that_was_never_read_lets_go_of_its_own_program(trio):
    task = start_script(trio, scatter, topic="results")
    trio.cluster.run_ms(9_000)
    assert not task.done()
    trio.cluster.run_ms(3_000)
    assert task.result() is None


@pytest.mark.parametrize("names", ["a", "ab", "abc"])
def test_forgotten_subscriptions_whose_programs_wait_for_each_other_let_go(trio, names):
    readers = [trio.subscribe(name=name) for name in names]
    trio.publish("first")
    assert [take(each) for each in readers] == [["first"]] * len(names)
    feeds = [Feed(trio, range(COUNT), name=name) for name in names]
    assert feeds[0].count_after(9_000) < COUNT
    trio.cluster.run_ms(12_000)
    assert [each.count_after(0) for each in feeds] == [COUNT] * len(names)
    assert all("slow" in each.read() for each in readers)


def test_a_chain_that_returns_to_its_program_is_no_cycle(trio):
    """The stage reads in one task and publishes in another, so nothing tells that its subscription has a reader."""
    got, handed_over = [], asyncio.Queue(1)

    async def pass_on():
        while True:
            await trio.buses["b"].publish("results", (await handed_over.get()).value)

    start_task(trio, "b", pass_on())
    gaps = start_reader(trio, "b", "get", handed_over.put, "tasks")
    start_reader(trio, "a", "handler", first_call_takes(40, got), "results")
    Feed(trio, range(COUNT), topic="tasks").count_after(44_000)
    assert (got, gaps) == (list(range(COUNT)), [])


def test_a_cycle_through_a_lock_waits_and_is_logged(trio, caplog):
    lock = asyncio.Lock()

    async def take_result(_):
        async with lock:
            pass

    async def run():
        async with lock:
            await scatter(trio.buses["a"])

    problems = start_worker(trio), start_reader(trio, "a", "handler", take_result, "results")
    script = start_task(trio, "a", run())
    with caplog.at_level("WARNING", "zmqcluster.bus"):
        trio.cluster.run_ms(30_000)
    assert not script.done() and problems == ([], [])
    assert any("to 'tasks' has waited" in each and "subscription of b" in each for each in caplog.messages)


# --- cycles that keep moving


@pytest.mark.parametrize(("importer", "service"), ["ac", "ab", "bb"])
@pytest.mark.parametrize("kind", ["handler", "loop"])
def test_a_reader_may_ask_a_service_that_publishes_to_it(trio, importer, service, kind):
    priced = []

    async def price(number):
        await trio.buses[service].publish("orders.priced", number)

    async def take(message):
        if message.topic == "orders.new":
            await asyncio.sleep(0.005)
            await trio.buses["b"].request("price", message.value, timeout_s=1)
        else:
            priced.append(message.value)

    trio.run(service, trio.buses[service].serve, "price", price)
    gaps = start_reader(trio, "b", kind, take, "orders.*")
    Feed(trio, range(COUNT), name=importer, topic="orders.new").count_after(25_000)
    assert (priced, gaps) == (list(range(COUNT)), [])


@alone_and_in_a_group
@pytest.mark.parametrize("importer", "ab")
def test_a_handler_passes_its_own_subscription_but_no_other(trio, queue, importer):
    found, seen = [], []

    async def crawl(page):
        if page.value >= 0:
            await trio.buses["b"].publish("t", -1 - page.value)
        found.append(page.value)
        await asyncio.sleep(0.002)

    gaps = start_reader(trio, "b", "handler", crawl, queue=queue)
    viewer_gaps = start_reader(trio, "c", "handler", first_call_takes(2, seen))
    Feed(trio, range(COUNT), name=importer).count_after(12_000)
    assert sorted(found) == sorted(seen) == list(range(-COUNT, COUNT))
    assert gaps == viewer_gaps == []


def test_a_handler_that_floods_its_own_subscription_gets_an_error_at_the_bound(trio):
    errors = []

    async def flood(message):
        try:
            for _ in range(1_000 if message.value == "go" else 0):
                await trio.buses["a"].publish("t", bytes(20_000))
        except zc.Overloaded as error:
            errors.append(error.queue_length)

    gaps = start_reader(trio, "a", "handler", flood)
    trio.publish("go")
    trio.cluster.run_ms(15_000)
    assert (errors, gaps) == ([pytest.approx(150, abs=5)], [])
