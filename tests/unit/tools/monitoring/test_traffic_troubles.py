"""One look names hangs, silences, gaps and unread subscriptions, and a healthy bus has no finding.

Threads, other loops and programs of the last release are in tests/cluster/commands/test_topics_command.py.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, suppress
from itertools import repeat

import pytest

import zmqcluster as zc
from tests.unit.tools.monitoring.test_traffic import cluster, exported, look, publish, read
from zmqcluster.testing import Simulation
from zmqcluster.tools.commands.topics import Tables
from zmqcluster.tools.monitoring.top import traffic_lines
from zmqcluster.tools.monitoring.traffic.collect import traffic_at
from zmqcluster.tools.monitoring.traffic.findings import findings
from zmqcluster.tools.monitoring.traffic.rows import Summary

__all__ = ["cluster"]

FOREVER_S = 1e6


async def move(seconds: float) -> None:
    await wait_for_motor(seconds)


async def wait_for_motor(seconds: float) -> None:
    await asyncio.sleep(seconds)


MOTOR_LINE = f"{__file__}:{wait_for_motor.__code__.co_firstlineno + 1} in wait_for_motor"


async def serve(function: Callable[..., object] = move) -> None:
    async with zc.AsyncBus("plant") as bus:
        await bus.serve("move", function)
        await zc.forever()


async def ask(durations_s: Iterable[float], timeout_s: float | None) -> None:
    async with zc.AsyncBus("plant") as bus:
        for seconds in durations_s:
            with suppress(zc.CallTimeout):
                await bus.request("move", seconds, timeout_s=timeout_s)
        await zc.forever()


async def publish_after(pauses_s: Iterable[float], *, closes: bool = False) -> None:
    async with zc.AsyncBus("plant"):  # a second one, which stays open
        async with zc.AsyncBus("plant") as bus:
            for seconds in pauses_s:
                await asyncio.sleep(seconds)
                await bus.publish("heat", 1)
            if not closes:
                await zc.forever()
        await zc.forever()


def told(summary: Summary) -> list[tuple[str, bool]]:
    return [(each.kind, each.is_problem) for each in findings(summary)]


def top(cluster: Simulation, node: str) -> str:
    return "\n".join(traffic_lines(*cluster.run_on("c", lambda: traffic_at(cluster.full_name(node)))))


def test_service_that_hangs_is_named_with_its_age_and_line(cluster: Simulation) -> None:
    cluster.spawn("a", serve)
    cluster.spawn("b", ask, [0.1, *repeat(FOREVER_S, 4)], 1)
    cluster.run_ms(5_000)
    summary = look(cluster)
    [finding] = findings(summary)
    assert finding.is_problem
    assert finding.text == (
        f"a hangs in the service 'move' in 'plant': a call has run for 0m 07s, and is at {MOTOR_LINE}. "
        "Its caller has given up"
    )
    assert "plant move 0.0 0 B 100 ms 102 ms 1 0 0 4 a b" in [" ".join(row.split()) for row in Tables(summary).lines()]
    assert "serves 'move': 1 running (the oldest for 0m 07s), 0 failed" in top(cluster, "a")
    assert MOTOR_LINE in top(cluster, "a")
    assert "requests 'move': 5 so far, 4 timed out" in top(cluster, "b")
    assert exported(cluster, "a", "hung_functions", "name") == {"move": 1}
    assert exported(cluster, "a", "service_running_requests", "service") == {"move": 1}
    assert exported(cluster, "b", "service_timeouts_total", "service") == {"move": 4}


@pytest.mark.parametrize(
    ("durations_s", "timeout_s", "after_s", "expected"),
    [
        pytest.param([FOREVER_S], 600, 100, [], id="within its timeout"),
        pytest.param([20] * 9, None, 75, [], id="as slow as always"),
        pytest.param([0.1, 40], 60, 30, [], id="unusual, but its caller expects that"),
        pytest.param([0.1, FOREVER_S], 600, 70, [("long_call", False)], id="far longer than ever"),
        pytest.param([FOREVER_S], None, 15, [("long_call", False)], id="nothing to compare with"),
        pytest.param([0.1, FOREVER_S], None, 15, [("hung_service", True)], id="unusual, without a timeout"),
        pytest.param([1.5] * 99, 1, 20, [("timeouts", True)], id="slower than its timeout"),
        pytest.param([1.5, 0.1], 1, 20, [("timeouts", False)], id="one timeout"),
    ],
)
def test_slow_function_is_no_hang(
    cluster: Simulation, durations_s: list[float], timeout_s: float | None, after_s: int, expected: object
) -> None:
    cluster.spawn("a", serve)
    cluster.spawn("b", ask, durations_s, timeout_s)
    cluster.run_ms(after_s * 1000)
    assert told(look(cluster)) == expected


@pytest.mark.parametrize(
    ("durations_s", "after_s", "expected"),
    [
        pytest.param([0.1, FOREVER_S, 0, 0, 0, 0], 10, [("hung_handler", True)], id="unusual"),
        pytest.param([FOREVER_S, 0], 10, [("long_call", False)], id="the first call"),
        pytest.param([FOREVER_S, 0], 60, [("hung_handler", True)], id="the first call blocks another"),
        pytest.param([20, 30], 40, [], id="as slow as always"),
        pytest.param([8, FOREVER_S, 0, 0, 0, 0], 35, [("hung_handler", True)], id="after a slow first call"),
        pytest.param([0.1, 25], 13, [("long_call", False)], id="unusual, but nothing waits"),
        pytest.param([0.1, FOREVER_S], 60, [("hung_handler", True)], id="nothing waits, but it never ends"),
    ],
)
def test_handler_that_hangs_is_no_slow_reader(
    cluster: Simulation, durations_s: list[float], after_s: int, expected: object
) -> None:
    async def handle() -> None:
        async def on_move(message: zc.Message[float]) -> None:
            await move(message.value)

        async with zc.AsyncBus("plant") as bus:
            await bus.on("move", on_move)
            for seconds in durations_s:
                await bus.publish("move", seconds)
            await zc.forever()

    cluster.spawn("a", handle)
    cluster.run_ms(after_s * 1000)
    summary = look(cluster)
    assert told(summary) == expected
    assert all("the handler of 'move'" in each.text and MOTOR_LINE in each.text for each in findings(summary))


def test_handler_that_is_being_stopped_and_a_watch_are_named(cluster: Simulation) -> None:
    async def hang(*_: object) -> None:
        await move(FOREVER_S)

    async def handle() -> None:
        async with zc.AsyncBus("plant", name="driver") as bus:
            await bus.watch_programs(hang)
            handler = await bus.on("move", hang)
            await bus.publish("move", 1)
            await asyncio.sleep(12)
            await handler.stop()

    cluster.spawn("a", handle)
    cluster.spawn("b", serve)
    cluster.run_ms(12_100)
    hangs = {each.hang.name: each.hang.line for each in look(cluster).hangs}
    assert hangs == {"move": MOTOR_LINE, "watch_programs": MOTOR_LINE}


@pytest.mark.parametrize("is_killed", [False, True])
def test_request_whose_caller_has_gone_hangs_before_its_timeout(cluster: Simulation, is_killed: bool) -> None:
    async def ask_briefly() -> None:
        async with zc.AsyncBus("plant") as bus:
            with suppress(TimeoutError):
                async with asyncio.timeout(None if is_killed else 2):
                    await bus.request("move", FOREVER_S, timeout_s=3_600)
            await zc.forever()

    cluster.spawn("a", serve)
    cluster.spawn("b", ask_briefly)
    cluster.run_ms(3_000)
    if is_killed:
        cluster.crash("b")
    cluster.run_ms(20_000)
    _, details = cluster.run_on("c", lambda: traffic_at(cluster.full_name("a")))
    assert [(each.evidence, each.line) for each in details["plant"].hangs] == [("abandoned", MOTOR_LINE)]


@pytest.mark.parametrize(
    ("step_s", "pause_s", "timeout_s", "expected"),
    [
        pytest.param(15, 0, 20, [], id="it makes progress"),
        pytest.param(0.001, FOREVER_S, 5, [], id="it waits for its reader"),
        pytest.param(FOREVER_S, 0, None, [("long_call", False)], id="its reader waits"),
    ],
)
def test_stream_hangs_only_within_a_step(
    cluster: Simulation, step_s: float, pause_s: float, timeout_s: float | None, expected: object
) -> None:
    async def scan() -> AsyncIterator[bytes]:
        while True:
            await move(step_s)
            yield bytes(100_000)

    async def follow() -> None:
        async with zc.AsyncBus("plant") as bus, bus.stream("move", timeout_s=timeout_s) as steps:
            async for _ in steps:
                await asyncio.sleep(pause_s)

    cluster.spawn("a", serve, scan)
    cluster.spawn("b", follow)
    cluster.run_ms(70_000)
    summary = look(cluster)
    assert (told(summary), summary.services[0].running) == (expected, 1)
    assert all(MOTOR_LINE in each.text for each in findings(summary))


def test_handler_that_raises_is_noted(cluster: Simulation) -> None:
    async def handle() -> None:
        async def divide(message: zc.Message[int]) -> float:
            return message.value / 0

        async with zc.AsyncBus("plant") as bus:
            await bus.on("heat", divide)
            await zc.forever()

    cluster.spawn("b", handle)
    cluster.spawn("a", publish, "heat")
    assert told(look(cluster)) == [("failing_handler", False)]
    assert exported(cluster, "b", "subscription_failed_messages_total")["heat"] > 20


def test_earlier_failure_of_a_handler_stays_in_the_table(cluster: Simulation) -> None:
    """A handler of rare messages seldom fails during the second that ``topics`` measures."""

    async def handle() -> None:
        async with zc.AsyncBus("plant") as bus:
            await bus.on("setpoint", lambda message: float(message.value))
            await bus.publish("setpoint", "warm")
            await zc.forever()

    cluster.spawn("b", handle)
    cluster.run_ms(5_000)
    rows = [line.split() for line in Tables(look(cluster)).lines()]
    [header] = [row for row in rows if "SUBSCRIPTION" in row]
    assert (header[-1], rows[rows.index(header) + 1][-1]) == ("FAILED", "1")


def test_each_topic_of_a_subscription_is_matched_and_its_backlog_counted_once(cluster: Simulation) -> None:
    cluster.spawn("b", lambda: read(["heat", "door.*", "*.front", "wieght"], pause_s=1))
    for topic in ("heat", "door.front", "weight"):
        cluster.spawn("a", publish, topic)
    summary = look(cluster)
    [subscription] = summary.subscriptions
    assert sorted(subscription.topics) == ["door.front", "heat"]
    assert [(each.kind, each.name) for each in findings(summary)] == [
        ("mistyped_topic", "wieght"),
        ("slow_subscriber", "heat"),
        ("no_subscriber", "weight"),
    ]


def test_durations_are_those_of_the_interval_and_prometheus_has_all(cluster: Simulation) -> None:
    cluster.spawn("a", serve)
    cluster.spawn("b", ask, [1.0, *repeat(0.01, 1_000)], 5)
    [service] = look(cluster).services
    assert service.mean_s == pytest.approx(0.01)
    assert service.p99_s == 0.0128
    buckets = exported(cluster, "a", "service_request_duration_seconds_bucket", "le")
    assert (buckets["0.0064"], buckets["0.8192"] + 1, buckets["1.6384"]) == (0, buckets["+Inf"], buckets["+Inf"])
    assert exported(cluster, "b", "service_timeouts_total", "service") == {"move": 0}


@pytest.mark.parametrize(
    ("pauses_s", "closes", "is_silent"),
    [
        pytest.param([0.05] * 100, False, True, id="steady"),
        pytest.param([0, 600, *[0.05] * 100], False, True, id="steady after a pause"),
        pytest.param([0.05] * 100, True, False, id="closed"),
        pytest.param([0.001] * 100, False, False, id="one burst"),
        pytest.param([4, *[0.001] * 20] * 2, False, False, id="two bursts"),
        pytest.param([9, *[0.1] * 10] * 4, False, False, id="regular bursts"),
        pytest.param([1] * 5, False, False, id="rare events"),
    ],
)
def test_only_a_steady_publisher_falls_silent(
    cluster: Simulation, pauses_s: list[float], closes: bool, is_silent: bool
) -> None:
    cluster.spawn("b", read, "heat")
    cluster.spawn("a", lambda: publish_after(pauses_s, closes=closes))
    cluster.run_ms(round(sum(pauses_s) * 1000) + 12_500)
    text = "a has fallen silent: it published 'heat' in 'plant' 20 times a second, but not in the last 0m 15s"
    assert [(each.text, each.is_problem) for each in findings(look(cluster))] == [(text, False)] * is_silent


def test_gap_of_a_long_cut_is_a_problem_and_later_a_note(cluster: Simulation) -> None:
    cluster.spawn("b", read, "heat")
    cluster.spawn("a", publish, "heat", 1, 1)
    cluster.run_ms(2_000)
    assert exported(cluster, "b", "subscription_gaps_total", "size") == {"known": 0, "unknown": 0}
    cluster.cut({"a"}, {"b", "c"})
    cluster.run_ms(40_000)
    cluster.heal()
    cluster.run_ms(20_000)
    summary = look(cluster)
    assert told(summary) == [("gaps", True)]
    assert findings(summary)[0].text == (
        "b has had 2 gaps, 1 of unknown size, in 'heat' in 'plant', and has lost at least 31 messages. The last was "
        "0m 22s ago, because it missed messages that a could not send again. Before that, a was unreachable"
    )
    assert exported(cluster, "b", "subscription_gaps_total", "size")["unknown"] > 0
    assert "of unknown size" in top(cluster, "b")
    assert any("of unknown size" in line for line in Tables(summary).lines())
    cluster.run_ms(300_000)
    assert told(look(cluster)) == [("gaps", False)]


def test_gap_after_the_loss_of_a_member_names_the_queue(cluster: Simulation) -> None:
    for node in "ab":
        cluster.spawn(node, lambda: read("heat", queue="workers"))
    cluster.run_ms(2_000)
    cluster.crash("a")
    cluster.run_ms(20_000)
    [text] = [each.text for each in findings(look(cluster)) if each.kind == "gaps"]
    assert "because another member of the queue 'workers', or a publisher, was lost" in text


def test_gap_that_the_publisher_reports_to_a_queue_group_blames_no_replay(cluster: Simulation) -> None:
    cluster.spawn("a", lambda: read("heat", pause_s=FOREVER_S, queue="workers"))
    cluster.spawn("b", lambda: read("heat", queue="workers"))
    cluster.run_ms(100)
    cluster.spawn("c", publish, "heat")
    cluster.run_ms(2_000)
    cluster.crash("a")
    cluster.run_ms(20_000)
    [text] = [each.text for each in findings(look(cluster)) if each.kind == "gaps"]
    assert "a consumer of 'workers' was lost with messages from c" in text and "send again" not in text


def test_reader_that_has_caught_up_has_had_one_gap(cluster: Simulation) -> None:
    cluster.spawn("b", lambda: read("heat", pause_s=0.5, backlog_max=1))
    cluster.spawn("a", publish_after, [1, *[0.01] * 10])
    [finding] = findings(look(cluster))
    assert finding.text == (
        "b has had a gap in 'heat' in 'plant', and has lost at least 9 messages. "
        "That was 0m 01s ago, because it or its connection was too slow for a publisher"
    )


@pytest.mark.parametrize(("taken_count", "after_s"), [(0, 0), (1, 10)])
def test_forty_forgotten_subscriptions_are_one_finding(cluster: Simulation, taken_count: int, after_s: int) -> None:
    async def forget() -> None:
        async with zc.AsyncBus("plant") as bus, AsyncExitStack() as blocks:
            for _ in range(40):
                messages = await blocks.enter_async_context(bus.subscribe("heat"))
                for _ in range(taken_count):
                    await messages.get()
            await blocks.enter_async_context(bus.subscribe("heat", latest=True))
            await zc.forever()

    cluster.spawn("a", publish, "heat")
    cluster.spawn("b", forget)
    cluster.run_ms((after_s + 4 * taken_count) * 1000)
    [finding] = findings(look(cluster))
    assert finding.text.startswith("nobody reads 40 subscriptions of b to 'heat' in 'plant': ")


def test_reader_that_takes_a_message_now_and_then_is_slow(cluster: Simulation) -> None:
    cluster.spawn("a", publish, "heat")
    cluster.spawn("b", lambda: read("heat", pause_s=7))
    cluster.run_ms(30_000)
    assert told(look(cluster)) == [("slow_subscriber", False)]


def test_a_listed_node_that_is_cut_off_is_a_problem_until_it_is_back(cluster: Simulation) -> None:
    cluster.cut({"a"}, {"b", "c"})
    cluster.run_ms(5_000)
    (finding,) = findings(look(cluster))
    assert finding.is_problem
    assert f"{cluster.full_name('a')} is listed in a topology, but cannot be reached" in finding.text
    cluster.heal()
    cluster.run_ms(10_000)
    assert told(look(cluster)) == []
