"""Each bound of a subscriber causes ``Lagged``, and stuck subscribers make room for healthy ones."""

import asyncio
import random
import tracemalloc
import weakref

import numpy
import pytest

import zmqcluster as zc
from tests.support.running import arriving, run
from zmqcluster.core import put_first, send_as_worker
from zmqcluster.otp.state_machine import Keep, Next, Postpone, Told

bus, crowd = zc.PubSub("bus"), zc.Groups("crowd")
online = zc.Presence("online", pubsub=bus)

BUDGET_BYTES = 8_000_000
each_policy = pytest.mark.parametrize("policy", ["drop_new", "drop_old", "refuse"])


def lagged(topic, count):
    return zc.Lagged("pubsub", "bus", topic, count)


def run_subscriber(function, **options):
    """Run ``function`` as a process, on a node with a small budget that does not copy messages."""

    async def main():
        await zc.Supervisor.start_link([bus, crowd, online])
        zc.node().scheduler.mailbox_bytes_max = BUDGET_BYTES
        result = asyncio.get_running_loop().create_future()

        async def subscriber():
            try:
                result.set_result(await function())
            except Exception as error:
                result.set_exception(error)

        zc.spawn(subscriber, **options)
        return await result

    return run(main)


def count_accounted(messages, topic):
    """Check that each ``(topic, number, ...)`` follows its predecessor, or a ``Lagged`` for exactly those between."""
    expected = 0
    for message in messages:
        if isinstance(message, zc.Lagged):
            expected += message.count * (message.topic == topic)
        elif message[0] == topic:
            assert message[1] == expected
            expected += 1
    return expected


@each_policy
def test_a_bounded_mailbox_has_lagged_in_the_place_of_the_gap(policy):
    async def subscriber():
        bus.subscribe(pattern="t.*")
        for number in range(10):
            bus.broadcast("t.a", number)
        return await arriving()

    gap = ("t.*", lagged("t.*", 8))
    expected = [gap, ("t.a", 8), ("t.a", 9)] if policy == "drop_old" else [("t.a", 0), ("t.a", 1), gap]
    assert run_subscriber(subscriber, bound=2, policy=policy) == expected


@each_policy
def test_members_monitors_and_watchers_of_presence_are_told_too(policy):
    async def subscriber():
        bus.subscribe("room")
        crowd.join("g")
        ref, _ = crowd.monitor("watched")
        for _ in range(5):
            other = zc.spawn(zc.forever)
            online.track("room", "ada", pid=other)
            crowd.broadcast("g", "hello")
            crowd.join("watched", other)
            await asyncio.sleep(0.1)
        losses = {each.topic: each.count for each in await arriving() if isinstance(each, zc.Lagged)}
        assert losses == {"room": 4, "g": 4, ref: 4}

    run_subscriber(subscriber, bound=3, policy=policy)


@each_policy
async def test_a_durable_server_is_told_too(node, policy):
    got = []

    class Cache(zc.GenServer, durable=f"subscribers.{policy}"):
        mailbox_bound = 5
        mailbox_policy = policy

        @zc.call
        def subscribe(self) -> None:
            bus.subscribe("t")

        def handle_info(self, message):
            got.append(message)

    caches = zc.Workers(Cache)
    await zc.Supervisor.start_link([bus, caches])
    await caches["x"].subscribe()
    for number in range(50):
        bus.broadcast("t", ("t", number))
    await asyncio.sleep(1)
    assert len(got) == 6 and count_accounted(got, "t") == 50


def test_only_broadcasts_count_when_direct_messages_push_out_the_oldest():
    async def subscriber():
        bus.subscribe("t")
        zc.send(zc.self(), "same")
        bus.broadcast("t", "same")
        for number in range(10):
            zc.send(zc.self(), number)
        return await arriving()

    assert run_subscriber(subscriber, bound=2, policy="drop_old") == [lagged("t", 1), 8, 9]


@each_policy
@pytest.mark.parametrize("bound", [1, 4])
def test_a_flooded_subscriber_reads_more_than_lagged(policy, bound):
    async def subscriber():
        bus.subscribe("t")
        got = []
        for number in range(200):
            bus.broadcast("t", ("t", number))
            if number % 5 == 4:
                got.append(await zc.receive())
        assert sum(isinstance(each, tuple) for each in got) >= 20
        assert count_accounted(got + await arriving(), "t") == 200

    run_subscriber(subscriber, bound=bound, policy=policy)


def test_broadcasts_resume_in_a_mailbox_that_stays_above_half():
    async def subscriber():
        bus.subscribe("t")
        for _ in range(7):
            zc.send(zc.self(), "never read")
        for number in range(5):
            bus.broadcast("t", number)
        assert [await zc.receive(int | zc.Lagged, timeout_s=1) for _ in range(4)] == [0, 1, 2, lagged("t", 2)]

    run_subscriber(subscriber, bound=10)


@pytest.mark.parametrize("policy", ["drop_new", "drop_old"])
@pytest.mark.parametrize("bound", [1, 2, 7, 40])
def test_messages_and_losses_add_up_whatever_happens_to_the_mailbox(policy, bound):
    async def subscriber():
        counts = {"a": 0, "b": 0}
        for topic in counts:
            bus.subscribe(topic)
        got = []
        for step in random.Random(bound).choices(["a", "b", "send", "read", "read", "pick", "rebuild"], k=5_000):
            if step in counts:
                bus.broadcast(step, (step, counts[step]))
                counts[step] += 1
            elif step == "send":
                zc.send(zc.self(), "direct")
            elif step == "rebuild":
                put_first([])
            else:
                try:
                    got.append(await zc.receive(str if step == "pick" else ..., timeout_s=0))
                except TimeoutError:
                    await asyncio.sleep(0.01)
            assert zc.node().scheduler.mailbox_length(zc.self()) <= bound + 6
        got += await arriving()
        assert {topic: count_accounted(got, topic) for topic in counts} == counts

    run_subscriber(subscriber, bound=bound, policy=policy)


async def stuck_listener(topic):
    async with bus.listen(topic):
        await asyncio.Event().wait()


async def assert_a_burst_arrives():
    async with bus.listen("orders") as orders:
        for number in range(1_000):
            bus.broadcast("orders", (number, bytes(1_000)))
        for number in range(1_000):
            assert await anext(orders) == (number, bytes(1_000))


@pytest.mark.parametrize(("listeners", "topics"), [(2, 2), (40, 40), (1_100, 1), (200, 200)])
@pytest.mark.parametrize("is_view", [False, True])
def test_stuck_listeners_hold_bounded_memory_and_cost_a_healthy_one_nothing(listeners, topics, is_view):
    async def publisher():
        for number in range(listeners):
            zc.spawn(stuck_listener, str(number % topics))
        pictures = weakref.WeakValueDictionary()
        for number in range(max(120, 2 * topics)):
            await asyncio.sleep(0.1)
            picture = pictures[number] = numpy.zeros(100_000, "uint8")
            bus.broadcast(str(number % topics), picture[:10] if is_view else picture)
            assert len(pictures) * 100_000 <= BUDGET_BYTES
        await assert_a_burst_arrives()

    run_subscriber(publisher)


def test_an_evicted_subscriber_keeps_its_direct_messages_and_is_told():
    async def subscriber():
        bus.subscribe("a")
        zc.spawn(stuck_listener, "b")
        for number in range(100):
            await asyncio.sleep(0.1)
            bus.broadcast("a", ("a", number, bytes(50_000)))
            bus.broadcast("b", bytes(50_000))
            zc.send(zc.self(), ("direct", number))
        length = zc.node().scheduler.mailbox_length(zc.self())
        await assert_a_burst_arrives()
        assert zc.node().scheduler.mailbox_length(zc.self()) < length
        got = await arriving()
        assert count_accounted(got, "a") == count_accounted(got, "direct") == 100

    run_subscriber(subscriber)


def test_what_others_have_read_counts_for_the_one_that_is_stuck():
    async def late_reader(topic):
        bus.subscribe(topic)
        await asyncio.sleep(1)

    async def publisher():
        pictures = weakref.WeakValueDictionary()
        for topic in "abcdefgh":
            for function in [late_reader] * 30 + [stuck_listener]:
                zc.spawn(function, topic)
            await asyncio.sleep(0.1)
            for number in range(30):
                picture = pictures[topic, number] = numpy.zeros(100_000, "uint8")
                bus.broadcast(topic, picture)
            await asyncio.sleep(2)
        assert len(pictures) * 100_000 <= BUDGET_BYTES

    run_subscriber(publisher)


def test_rows_of_a_table_that_the_program_keeps_fill_no_mailbox():
    async def subscriber():
        bus.subscribe("t")
        table = numpy.zeros((20_000, 1_000), "uint8")
        for number in range(1_000):
            bus.broadcast("t", table[number])
        assert len(await arriving()) == 1_000

    run_subscriber(subscriber)


def test_rows_of_several_tables_fill_no_mailbox():
    async def subscriber():
        bus.subscribe("t")
        tables = [numpy.zeros((20_000, 1_000), "uint8") for _ in range(3)]
        for number in range(1_000):
            bus.broadcast("t", tables[number % 3][number])
        assert len(await arriving()) == 1_000

    run_subscriber(subscriber)


@pytest.mark.parametrize("is_one_message", [False, True])
def test_many_crops_of_each_picture_hold_bounded_memory(is_one_message):
    async def subscriber():
        bus.subscribe("t")
        pictures = weakref.WeakValueDictionary()
        for number in range(200):
            picture = pictures[number] = numpy.zeros(200_000, "uint8")
            crops = [picture[start : start + 10] for start in range(20)]
            for message in [crops] if is_one_message else crops:
                bus.broadcast("t", message)
        assert len(pictures) * 200_000 <= BUDGET_BYTES

    run_subscriber(subscriber)


def test_copies_for_stuck_listeners_take_no_memory():
    async def publisher():
        for _ in range(300):
            zc.spawn(stuck_listener, "t")
        await asyncio.sleep(0.1)
        send_as_worker(("cameras", "door"))
        tracemalloc.start()
        try:
            for _ in range(100):
                bus.broadcast("t", numpy.zeros(200_000, "uint8"))
            assert tracemalloc.get_traced_memory()[1] <= BUDGET_BYTES
        finally:
            tracemalloc.stop()

    run_subscriber(publisher)


@pytest.mark.parametrize("extra", [None, len], ids=["encodable", "local"])
def test_each_kind_of_reader_gets_a_copy_of_the_value_at_the_broadcast(extra):
    got = []

    class Reader(zc.GenServer):
        def init(self):
            bus.subscribe("t")

        def handle_info(self, message):
            got.append(message)

    async def publisher():
        await Reader.start_link()
        bus.subscribe("t")
        bus.subscribe(pattern="*")
        send_as_worker(("cameras", "door"))
        async with bus.listen("t") as listener:
            sent = [extra]
            bus.broadcast("t", sent)
            sent.clear()
            got.append(await anext(listener))
        got.append((await zc.receive(lambda each: each == ("t", [extra])))[1])
        got.append(await zc.receive(list))
        await asyncio.sleep(0.1)

    run_subscriber(publisher)
    assert got == [[extra]] * 4
    assert len(set(map(id, got))) == 4


@pytest.mark.parametrize("pattern", [None, "*"])
def test_a_state_machine_is_told_of_the_broadcasts_that_it_could_not_postpone(pattern):
    got = []

    class Gate(zc.StateMachine):
        def initial(self):
            bus.subscribe(None if pattern else "t", pattern=pattern)
            return Next("closed")

        def handle_event(self, event, state):
            if isinstance(event, Told):
                return Next(event.request)
            if state != "open":
                return Keep(Postpone())
            got.append(event.message[1] if pattern else event.message)
            return Keep()

    async def publisher():
        gate = await Gate.start_link()
        for number in range(100):
            bus.broadcast("t", (pattern or "t", number, bytes(100_000)))
            if number > 80:
                zc.send(gate.pid, "direct")
                zc.cast(gate, number)
            await asyncio.sleep(0.01)
        zc.cast(gate, "open")
        await asyncio.sleep(0.1)

    run_subscriber(publisher)
    assert count_accounted(got, pattern or "t") == 100
    assert sum(isinstance(each, zc.Lagged) for each in got) == 1
