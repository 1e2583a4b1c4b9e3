"""The shortcuts of a message: ``publish`` without a frame, the lane, runs, and the end of a Message."""

import asyncio
import inspect
import itertools
import sys
import weakref
from unittest import mock

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

BOTH = pytest.mark.parametrize("bus_class", [zc.Bus, zc.AsyncBus])


@pytest.fixture
def bus(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    with zc.Bus("plant") as bus:
        yield bus


@pytest.fixture
def cluster():
    with Simulation(1, ["a", "b"]) as cluster:
        cluster.start("a")
        cluster.start("b")
        cluster.run_ms(5_000)
        yield cluster


# --- ``publish`` stays an ordinary function


@BOTH
def test_publish_has_its_signature_and_its_docstring(bus_class):
    parameters = inspect.signature(bus_class.publish).parameters
    assert list(parameters) == ["self", "topic", "value", "headers", "retain", "wait", "timeout_s", "queue"]
    assert parameters["wait"].kind is inspect.Parameter.KEYWORD_ONLY
    assert inspect.getdoc(bus_class.publish).startswith("Send a message")


def test_a_mock_of_publish_checks_and_records_its_calls(bus):
    fake = mock.create_autospec(zc.Bus, instance=True)
    fake.publish("t", 1, wait=True)
    fake.publish.assert_called_once_with(topic="t", value=1, wait=True)
    with pytest.raises(TypeError):
        fake.publish("t")
    with mock.patch.object(zc.Bus, "publish", autospec=True) as patched:
        bus.publish("t", 1)
    patched.assert_called_once_with(bus, "t", 1)
    assert isinstance(mock.create_autospec(zc.AsyncBus, instance=True).publish, mock.AsyncMock)


def test_a_subclass_can_wrap_publish(bus):
    class Doubling(zc.Bus):
        def publish(self, topic, value):
            super().publish(topic, 2 * value)

    with bus.subscribe("t") as messages, Doubling("plant") as doubling:
        doubling.publish("t", 21)
        assert messages.get(timeout_s=20).value == 42


@pytest.mark.parametrize(
    ("arguments", "keywords", "has_frame"),
    [
        (("t", 1), {}, False),
        (("t", 1), {"wait": True}, False),
        (("t", 1), {"wait": False}, False),
        (("t",), {"value": 1}, True),
        (("t", 1, None), {}, True),
        (("t", 1), {"wait": True, "timeout_s": 20}, True),
    ],
)
def test_only_the_usual_calls_skip_the_frame(bus, arguments, keywords, has_frame):
    codes = []
    with bus.subscribe("t") as messages:
        sys.setprofile(lambda frame, *_: codes.append(frame.f_code))
        try:
            bus.publish(*arguments, **keywords)
        finally:
            sys.setprofile(None)
        assert messages.get(timeout_s=20).value == 1
    assert (zc.Bus.publish.__code__ in codes) == has_frame


def test_a_call_without_a_frame_checks_its_arguments(bus):
    with pytest.raises(zc.ConfigError, match="wait"):
        bus.publish("t", 1, wait="yes")
    with pytest.raises(zc.ConfigError):
        bus.publish("t.*", 1)
    with pytest.raises(TypeError, match="wiat"):
        bus.publish("t", 1, wiat=True)


# --- between two nodes


def read_on(cluster, name, topic, **options):
    """Return the list to which a subscription appends its messages."""
    got = []

    async def read():
        async with zc.AsyncBus("plant") as bus, bus.subscribe(topic, **options) as messages:
            async for message in messages:
                got.append(message)

    cluster.at(name, lambda: zc.spawn(read))
    cluster.run_ms(1_000)
    return got


def publish_in_task(cluster, publish):
    async def program():
        async with zc.AsyncBus("plant") as bus:
            await asyncio.sleep(5)
            return await asyncio.create_task(publish(bus))

    return cluster.run_on("a", program, 60_000)


@pytest.mark.parametrize("queue", [None, "workers"])
def test_runs_of_any_length_size_and_kind_arrive_in_order(cluster, queue):
    """Lengths and sizes vary, so that frames end within runs and between them."""
    got = read_on(cluster, "b", "t.*", queue=queue)
    kinds = itertools.cycle([{}, {"wait": False}, {"wait": True}, {"headers": {"a": "b"}}, {}])
    runs = zip([1, 700, 2, 300, 40, 1, 900] * 3, itertools.cycle([0, 90, 1_990, 2_100]), kinds)
    sent = [(f"t.{place % 2}", size, kind) for place, (count, size, kind) in enumerate(runs) for _ in range(count)]

    async def publish(bus):
        for number, (topic, size, kind) in enumerate(sent):
            await bus.publish(topic, (number, bytes(size)), **kind)

    publish_in_task(cluster, publish)
    cluster.run_ms(1_000)
    expected = [(topic, (number, bytes(size))) for number, (topic, size, _) in enumerate(sent)]
    assert [(each.topic, each.value) for each in got] == expected
    assert [each.number for each in got] == sorted({each.number for each in got})


# --- the destructor of a Message


class Value:
    pass


def test_a_message_frees_its_value_and_its_headers():
    message = zc.Message("t", Value())
    message.headers = Value()
    references = [weakref.ref(message.value), weakref.ref(message.headers)]
    del message
    assert [each() for each in references] == [None, None]


def test_a_subclass_of_message_frees_all_its_parts():
    ended = []

    class Slotted(zc.Message):
        __slots__ = ("extra",)

    class Noted(Slotted):
        def __del__(self):
            ended.append(self.topic)

    message = Noted("t", Value())
    message.extra, message.note = Value(), Value()
    references = [weakref.ref(each) for each in (message, message.value, message.extra, message.note)]
    del message
    assert [each() for each in references] == [None] * 4
    assert ended == ["t"]


def test_a_long_chain_of_messages_needs_no_deep_stack():
    value = Value()
    reference = weakref.ref(value)
    for _ in range(200_000):
        value = zc.Message("t", value)
    del value
    assert reference() is None
