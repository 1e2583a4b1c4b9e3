"""``wait=True`` to a queue group, between simulated nodes: who holds the tasks, and who finishes them at a stop."""

import asyncio

import pytest

import zmqcluster as zc
from tests.simulation.bus.test_waiting_publishers import LAYOUTS, Producer, handle, leave, take, world_of
from tests.support.bus.bus_world import SCOPE

in_each_layout = pytest.mark.parametrize("trio", LAYOUTS, indirect=True)
here_and_there = pytest.mark.parametrize("name", ["a", "b"], ids=["same_node", "other_node"])


@pytest.fixture
def trio(request):
    with world_of(**LAYOUTS[getattr(request, "param", "three_hosts")]) as world:
        yield world


def start(world, name, coroutine):
    return world.cluster.at(name, lambda: world.cluster.loop.create_task(coroutine))


def end_block(world, error_type=None, name="a"):
    return start(world, name, world.buses[name].__aexit__(error_type))


def is_done_after(world, task, duration_ms):
    world.cluster.run_ms(duration_ms)
    if task.done():
        task.result()
    return task.done()


def tasks(world, values, **options):
    return Producer(world, values, queue="workers", **options)


# --- how much a consumer holds


@pytest.mark.parametrize(("work_s", "fewest", "most"), [(1, 2, 2), (0.1, 2, 3), (0.005, 30, 55)])
def test_a_consumer_holds_a_quarter_of_a_second_of_work(trio, work_s, fewest, most):
    got = []
    handle(trio, "b", got, queue="workers", work_s=work_s)
    assert fewest <= tasks(trio, range(10_000)).count_after(3_550) - len(got) <= most
    assert len(got) >= int(3.4 / work_s)


def test_the_window_shrinks_when_the_tasks_become_slow(trio):
    got = []

    async def work(task):
        await asyncio.sleep(0.005 if task.value < 200 else 0.5)
        got.append(task.value)

    trio.run("b", trio.buses["b"].on, "t", work, queue="workers")
    assert tasks(trio, range(10_000)).count_after(40_000) - len(got) == 2


def test_workers_that_start_late_get_their_share(trio):
    got = []
    producer = tasks(trio, range(90))
    for name in "bcb":
        handle(trio, name, got, queue="workers", work_s=0.1)
        trio.cluster.run_ms(1_000)
    producer.count_after(1_200)
    assert sorted(got) == list(range(90))


@pytest.mark.parametrize("names", ["b", "bc"])
def test_workers_can_feed_their_own_group(trio, names):
    got = []

    def crawler(bus):
        async def crawl(task):
            await asyncio.sleep(0.2)
            for _ in range(4 if task.value else 0):
                await bus.publish("t", task.value - 1, wait=True)
            got.append(task.value)

        return crawl

    for name in names:
        trio.run(name, trio.buses[name].on, "t", crawler(trio.buses[name]), queue="workers")
    tasks(trio, [3]).count_after(20_000)
    assert len(got) == 1 + 4 + 16 + 64


def start_workers(world, names, work_s, result_bytes=0):
    def worker(bus):
        async def work(task):
            await asyncio.sleep(work_s)
            await bus.publish("results", (task.value, bytes(result_bytes)), wait=True)

        return work

    for name in names:
        world.run(name, world.buses[name].on, "t", worker(world.buses[name]), queue="workers")


@in_each_layout
@pytest.mark.parametrize("work_s", [0, 0.5])
@pytest.mark.parametrize("first_count", [0, 1], ids=["unread", "read_before"])
def test_a_script_can_read_its_results_after_it_has_published_all_tasks(trio, work_s, first_count):
    start_workers(trio, "b", work_s)
    results = trio.subscribe("results", name="a", queue="sink")
    for count in (first_count, 30, 30):
        assert tasks(trio, range(count)).count_after(17_000) == count
        assert [number for number, _ in take(results, count)] == list(range(count))


@pytest.mark.parametrize("work_s", [0.1, 2])
def test_the_workers_of_such_a_script_keep_their_small_windows(trio, work_s):
    start_workers(trio, "bc", work_s)
    trio.subscribe("results", name="a", queue="sink")
    assert 30 <= tasks(trio, range(200)).count_after(int(20_000 * work_s)) <= 46


@pytest.mark.parametrize("queue", [None, "sink"])
def test_the_workers_take_all_tasks_if_the_script_has_no_room_for_their_results(trio, queue):
    start_workers(trio, "b", 0.1, result_bytes=2**20)
    results = trio.subscribe("results", name="a", queue=queue)
    assert tasks(trio, range(20)).count_after(6_000) == 20
    assert [number for number, _ in take(results, 20)] == list(range(20))


@in_each_layout
def test_queue_groups_can_feed_each_other(trio):
    leaves = []

    def stage(bus, target):
        async def work(task):
            await asyncio.sleep(0.2)
            for _ in range(6 if task.value else 0):
                await bus.publish(target, task.value - 1, wait=True, queue="workers")
            leaves.extend([] if task.value else [task])

        return work

    for name, topic, target in ("atu", "buv", "cvt"):
        trio.run(name, trio.buses[name].on, topic, stage(trio.buses[name], target), queue="workers")
    tasks(trio, [4]).count_after(330_000)
    assert len(leaves) == 6**4


def test_waits_at_different_times_are_no_cycle(trio):
    there, back = trio.subscribe(queue="workers"), trio.subscribe("u", name="a", queue="workers")
    first = tasks(trio, range(3))
    assert first.count_after(5_000) == 2
    assert there.read() == [0, 1, 2]
    trio.cluster.run_ms(5_000)
    second = tasks(trio, range(3), name="b", topic="u")
    assert second.count_after(5_000) == 2
    assert back.read() == [0, 1, 2]


@pytest.mark.parametrize("has_sink", [True, False])
def test_a_middle_stage_that_waits_leaves_the_job_with_its_publisher(trio, has_sink):
    async def stage(bus):
        async with bus.subscribe("t", queue="workers") as messages:
            await bus.publish("results", "heading", wait=True)
            async for message in messages:
                await bus.publish("results", message.value, wait=True)

    if has_sink:
        trio.subscribe("results", name="c", queue="sink")
    running = start(trio, "b", stage(trio.buses["b"]))
    assert 2 <= tasks(trio, range(100)).count_after(20_000) <= 5
    running.cancel()


def test_an_ordinary_subscription_keeps_its_window(trio):
    trio.subscribe()
    assert Producer(trio, range(2_000)).count_after() == 2_000


# --- queue=


def test_no_other_subscription_stands_in_for_the_required_group(trio):
    got, viewer, others = [], trio.subscribe(name="c"), []
    handle(trio, "c", others, queue="others")
    producer = tasks(trio, range(5))
    assert producer.count_after() == 0
    handle(trio, "b", got, queue="workers")
    assert producer.count_after() == 5
    assert got == others == viewer.read() == list(range(5))


def test_a_renamed_group_is_required_only_without_queue(trio, caplog):
    old = handle(trio, "b", [], queue="old")
    trio.publish(0, wait=True)
    trio.run("b", old.stop)
    got = []
    handle(trio, "b", got, queue="workers")
    assert Producer(trio, [1]).count_after(12_000) == 0
    assert "the queue group 'old'. If that group has been renamed" in caplog.text
    assert tasks(trio, [2]).count_after() == 1
    assert got == [2]


@pytest.mark.parametrize("options", [{}, {"wait": False}, {"wait": True, "queue": 1}, {"wait": True, "queue": ""}])
def test_a_bad_queue_raises_before_anything_is_sent(trio, options):
    reader = trio.subscribe()
    with pytest.raises(zc.ConfigError, match="queue"):
        trio.publish(0, **{"queue": "workers", **options})
    assert reader.read() == []


# --- consumers that leave


@in_each_layout
@here_and_there
@pytest.mark.parametrize("size_bytes", [1, 300_000])
def test_the_last_loop_returns_its_unread_messages(trio, name, size_bytes, caplog):
    got = []
    producer = tasks(trio, [(number, bytes(size_bytes)) for number in range(30)], headers={"k": "v"})
    while len(got) < 30:
        reader = trio.subscribe(name=name, queue="workers", backlog_max=8)
        producer.count_after(300)
        messages = [trio.run(name, reader.subscription.get, 1) for _ in range(3)]
        leave(reader)
        assert [each.headers for each in messages] == [{"k": "v"}] * 3
        assert reader.gaps == []
        got += [each.value[0] for each in messages]
    assert got == list(range(30))
    assert not caplog.messages


@in_each_layout
def test_a_loop_that_starts_after_the_last_publish_also_returns_its_messages(trio, caplog):
    first = trio.subscribe(queue="workers", backlog_max=5)
    assert tasks(trio, range(5)).count_after() == 5
    leave(first)
    second = trio.subscribe(name="c", queue="workers")
    assert take(second, 2) == [0, 1]
    leave(second)
    assert trio.subscribe(queue="workers").read() == [2, 3, 4]
    assert not caplog.messages


@pytest.mark.parametrize("delay_ms", [0, 1, 3])
def test_handlers_that_leave_together_finish_everything(trio, delay_ms):
    got = []
    for name in "bc":
        handle(trio, name, got, queue="workers", work_s=0.5, backlog_max=5)
    assert tasks(trio, range(10)).count_after(200) == 10
    ends = [end_block(trio)]
    for name in "bc":
        ends.append(end_block(trio, name=name))
        trio.cluster.run_ms(delay_ms)
    assert all(is_done_after(trio, each, 6_000) for each in ends)
    assert sorted(got) == list(range(10))


def test_a_handler_that_closes_its_own_bus_returns_the_rest(trio):
    got = []

    async def work(task):
        got.append(task.value)
        await asyncio.sleep(0.1)
        await trio.buses["b"].close()

    trio.run("b", trio.buses["b"].on, "t", work, queue="workers", backlog_max=5)
    assert tasks(trio, range(5)).count_after(2_000) == 5
    handle(trio, "c", got, queue="workers")
    trio.cluster.run_ms(100)
    assert got == list(range(5))


def test_a_consumer_passes_a_frozen_publisher_by(trio):
    got, reader = [], trio.subscribe(queue="workers")
    assert tasks(trio, range(2)).count_after() == 2
    handle(trio, "c", got, queue="workers")
    trio.cluster.block("a")
    leave(reader)
    assert got[:2] == [0, 1]
    trio.cluster.resume("a")


# --- the end of the publisher


@in_each_layout
def test_a_block_waits_until_its_tasks_are_finished(trio, caplog):
    reader = trio.subscribe(queue="workers")
    assert tasks(trio, range(2)).count_after() == 2
    end = end_block(trio)
    assert take(reader) == [0]
    leave(reader)
    assert not is_done_after(trio, end, 100_000)
    assert "has waited 10 s for a consumer of the queue group 'workers' to finish 1 messages" in caplog.text
    reader = trio.subscribe(name="c", queue="workers")
    assert take(reader) == [1]
    assert not is_done_after(trio, end, 1_000)
    leave(reader)
    assert is_done_after(trio, end, 1_000)


def test_a_block_waits_for_its_own_handler_and_not_for_plain_messages(trio):
    got = []
    handle(trio, "a", got, queue="workers", work_s=50)
    trio.subscribe("u", queue="workers")
    assert tasks(trio, range(2)).count_after() == 2
    trio.publish("plain", topic="u")
    assert is_done_after(trio, end_block(trio), 102_000)
    assert got == [0, 1]


def errors_in(caplog):
    return [each.message for each in caplog.records if each.levelname == "ERROR"]


@pytest.mark.parametrize("is_left", [True, False], ids=["left", "still_open"])
def test_a_block_abandons_what_its_own_loop_has_not_read(trio, caplog, is_left):
    async def script():
        bus = trio.buses["a"]
        subscription = await bus.subscribe("t", queue="workers").__aenter__()
        for number in range(5):
            await bus.publish("t", number, wait=True)
        await subscription.get(1)
        if is_left:
            await subscription.__aexit__()
        await bus.__aexit__()

    assert is_done_after(trio, start(trio, "a", script()), 2_000)
    (error,) = errors_in(caplog)
    assert "before 4 messages with wait=True were finished by a consumer of the queue group 'workers'" in error


def test_a_block_that_has_left_its_group_waits_only_while_that_has_consumers(trio, caplog):
    own, other = (trio.subscribe(name=name, queue="workers") for name in "ab")
    assert tasks(trio, range(5)).count_after() == 5
    leave(own)
    end = end_block(trio)
    assert not is_done_after(trio, end, 100_000)
    take(other, 2)
    leave(other)
    assert is_done_after(trio, end, 2_000)
    assert "before 3 messages" in errors_in(caplog)[0]


def test_a_block_waits_for_its_own_loop_in_another_task(trio):
    got = []

    async def work():
        async with trio.buses["a"].subscribe("t", queue="workers") as messages:
            async for message in messages:
                await asyncio.sleep(50)
                got.append(message.value)

    worker = start(trio, "a", work())
    assert tasks(trio, range(2)).count_after() == 2
    assert is_done_after(trio, end_block(trio), 102_000)
    assert got == [0, 1]
    assert worker.done()


def test_a_stage_waits_for_the_next_one_whose_group_has_the_same_name(trio):
    leave(trio.subscribe("earlier", name="a", queue="workers"))
    reader = trio.subscribe(queue="workers")
    assert tasks(trio, range(2)).count_after() == 2
    leave(reader)
    end = end_block(trio)
    assert not is_done_after(trio, end, 100_000)
    handle(trio, "c", [], queue="workers")
    assert is_done_after(trio, end, 2_000)


@pytest.mark.parametrize("is_ending", [False, True])
@pytest.mark.parametrize("is_finished", [False, True])
def test_a_block_fails_if_a_consumer_has_crashed_with_its_tasks(trio, caplog, is_ending, is_finished):
    reader = trio.subscribe(queue="workers")
    assert tasks(trio, range(2)).count_after() == 2
    if is_finished:
        assert reader.read() == [0, 1]
    end = end_block(trio) if is_ending else None
    trio.cluster.run_ms(100)
    trio.cluster.crash("b")
    trio.cluster.run_ms(5_000)
    end = end or end_block(trio)
    trio.cluster.run_ms(15_000)
    if is_finished:
        assert (end.exception(), errors_in(caplog)) == (None, [])
    else:
        assert isinstance(end.exception(), zc.NoConnectionError) and "b in 'workers'" in str(end.exception())
        (error,) = errors_in(caplog)
        assert error.startswith("up to 2 messages with wait=True are lost: their consumer b in the queue group")


@pytest.mark.parametrize("how", ["exception", "cancelled", "close"])
def test_any_other_end_has_a_deadline_and_counts_what_is_left(trio, caplog, how):
    trio.subscribe(queue="workers")
    assert tasks(trio, range(2)).count_after() == 2

    async def close():
        await trio.buses["a"].close()

    end = start(trio, "a", close()) if how == "close" else end_block(trio, KeyError if how == "exception" else None)
    trio.cluster.run_ms(100)
    if how == "cancelled":
        end.cancel()
    trio.cluster.run_ms(60_000)
    errors = errors_in(caplog)
    assert errors == [f"Bus({SCOPE!r}) has closed before 2 messages with wait=True were finished by b in 'workers'"]
    assert end.cancelled() == (how == "cancelled")
    assert end.cancelled() or isinstance(end.exception(), zc.NoConnectionError) == (how == "close")


@pytest.mark.parametrize("how", ["in_block", "in_wait"])
def test_an_interrupt_gives_a_busy_consumer_only_seconds(trio, caplog, how):
    handle(trio, "b", [], queue="workers", work_s=30)
    assert tasks(trio, range(2)).count_after() == 2
    end = end_block(trio, KeyboardInterrupt if how == "in_block" else None)
    trio.cluster.run_ms(100)
    if how == "in_wait":
        end.cancel()
    trio.cluster.run_ms(8_000)
    assert end.done()
    assert errors_in(caplog) == [
        f"Bus({SCOPE!r}) has closed before 2 messages with wait=True were finished by b in 'workers'"
    ]


def test_after_an_error_it_says_what_it_waits_for_until_the_deadline(trio, caplog):
    handle(trio, "b", [], queue="workers", work_s=10)
    assert tasks(trio, range(2)).count_after() == 2
    end = end_block(trio, KeyError)
    assert not is_done_after(trio, end, 3_000)
    assert "stopping: waiting for b in 'workers'" in caplog.text
    assert is_done_after(trio, end, 20_000)
    assert not errors_in(caplog)


def test_all_stages_stop_within_8_s_and_say_what_they_abandon(trio, caplog):
    async def forward(task):
        await trio.buses["b"].publish("results", task.value, wait=True)

    sink = trio.subscribe("results", name="c", backlog_max=3)
    trio.run("b", trio.buses["b"].on, "t", forward, queue="workers", backlog_max=2)
    producer = tasks(trio, range(100))
    assert producer.count_after() == 5
    producer.task.cancel()
    ends = [end_block(trio, KeyboardInterrupt, name) for name in "ab"]
    leave(sink)
    trio.cluster.run_ms(8_000)
    assert all(each.done() for each in ends)
    lines = [each.message for each in caplog.records if each.name == "zmqcluster.bus" and not each.exc_info]
    lines = [each for each in lines if "the shutdown waits" not in each and "waiting for" not in each]
    assert len(lines) == 3
    assert "ends with 3 unread messages" in lines[0]
    assert "abandons its message, and leaves 1 unread" in lines[1]
    assert "has closed before 1 messages" in lines[2]
    assert "Traceback" not in caplog.text


@pytest.mark.parametrize("error_type", [KeyboardInterrupt, SystemExit, asyncio.CancelledError])
@pytest.mark.parametrize("wait", [True, None])
def test_only_ctrl_c_stops_a_slow_sink_early_and_only_with_wait_true(trio, caplog, error_type, wait):
    got = []
    handle(trio, "b", got, work_s=2)
    trio.publish(*range(10), wait=wait)
    trio.cluster.run_ms(100)
    is_brief = wait and error_type is KeyboardInterrupt
    assert is_done_after(trio, end_block(trio, error_type, "b"), 5_000 if is_brief else 21_000)
    assert got == list(range(2 if is_brief else 10))
    assert ("stops after Ctrl-C, and abandons 8 unread messages" in caplog.text) == bool(is_brief)


def test_after_ctrl_c_a_slow_worker_finishes_its_task_and_returns_the_others(trio):
    got = []
    handle(trio, "b", got, queue="workers", work_s=5, backlog_max=5)
    assert tasks(trio, range(5)).count_after(100) == 5
    assert is_done_after(trio, end_block(trio, KeyboardInterrupt, "b"), 6_000)
    assert got == [0]
    assert trio.subscribe(name="c", queue="workers").read() == [1, 2, 3, 4]


def test_after_ctrl_c_the_wait_for_a_missing_sink_includes_the_running_task(trio, caplog):
    start_workers(trio, "b", 4.5)
    assert tasks(trio, [0]).count_after(100) == 1
    assert is_done_after(trio, end_block(trio, KeyboardInterrupt, "b"), 7_000)
    assert "abandons its message" in caplog.text
