"""``enqueue`` and ``consume`` on one node: both kinds of Bus and of function, and what they refuse."""

import asyncio
import threading
from dataclasses import dataclass
from math import nan

import pytest

import zmqcluster as zc
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Store
from zmqcluster.testing import Simulation


@dataclass
class Document:
    pages: int


@pytest.mark.parametrize("style", ["plain", "async", "returns a coroutine"])
def test_blocking_bus_gives_the_function_the_value_as_it_was(cluster, style):
    seen = []

    def plain(message):
        seen.append((message.id, message.value, threading.current_thread() is threading.main_thread()))

    async def on_loop(message):
        plain(message)

    function = {"plain": plain, "async": on_loop, "returns a coroutine": lambda message: on_loop(message)}[style]
    with zc.Bus("docs") as bus:
        document = Document(3)
        message_id = bus.enqueue("documents.new", document)
        document.pages = 0
        bus.consume("documents.*", function, Document, queue="q")
        cluster.eventually(lambda: seen, 30_000)
    assert seen == [(message_id, Document(3), style != "plain")]


def test_plain_function_can_enqueue_and_stop_its_member(cluster):
    seen = []

    def once(message):
        bus.enqueue("t", message.value + 1)
        member.stop()
        seen.append("stopped")

    with zc.Bus("docs") as bus:
        member = bus.consume("t", once, queue="q")
        bus.enqueue("t", 1)
        cluster.eventually(lambda: seen, 30_000)
        bus.consume("t", lambda message: seen.append((message.value, message.tries)), queue="q")
        cluster.eventually(lambda: len(seen) > 1, 30_000)
    assert seen == ["stopped", (2, 1)]


@pytest.mark.parametrize("value", [None, b"\0\xff", "'; --", {"a": [1.5, (2, 3)]}])
async def test_member_gets_the_same_value_as_a_subscriber(node, value):
    messages = asyncio.Queue()
    async with zc.AsyncBus("docs") as bus, bus.subscribe("t") as published:
        await bus.consume("t", messages.put, queue="q")
        await bus.publish("t", value)
        await bus.enqueue("t", value)
        assert (await messages.get()).value == (await published.get(1)).value


def cases(**values):
    return [
        pytest.param({name: each}, id=f"{name} {index}") for name in values for index, each in enumerate(values[name])
    ]


BAD_NAMES = ["", 7, "a\0b", "\udc80", "x" * 5_000]
BAD_SECONDS = [-1, nan, "1"]


@pytest.mark.parametrize(
    "bad",
    cases(
        topic=[*BAD_NAMES, "t.*", ["t"]],
        value=[object()],
        id=BAD_NAMES,
        headers=[{"a": 1}, "a", {"a": "\udc80"}],
        keep_s=[*BAD_SECONDS, None],
        timeout_s=[*BAD_SECONDS, 0],
    ),
)
def test_enqueue_refuses_a_bad_argument(node, bad):
    with zc.Bus("docs") as bus, pytest.raises(zc.EncodeError if "value" in bad else zc.ConfigError):
        bus.enqueue(**{"topic": "t", "value": 1} | bad)


def generator(message):
    yield


async def async_generator(message):
    yield


@pytest.mark.parametrize(
    "bad",
    cases(
        topic=[*BAD_NAMES, []],
        function=[None, lambda: None, generator, async_generator],
        queue=[*BAD_NAMES, None],
        ordered=["no"],
        concurrency=[0, 1.5, True, 2],
        retries=[-1, None],
        timeout_s=[*BAD_SECONDS, 0],
        past_s=BAD_SECONDS,
    ),
)
def test_consume_refuses_a_bad_argument_and_stores_no_queue(node, bad):
    with zc.Bus("docs") as bus:
        with pytest.raises(zc.ConfigError):
            bus.consume(**{"topic": "t", "function": print, "queue": "q", "ordered": True} | bad)
        bus.consume("other", print, queue="q")


@pytest.mark.parametrize(("topic", "meant"), [("e.#", "e.>"), (["t", ""], ">")])
def test_consume_corrects_a_wildcard_without_advising_subscribe(node, topic, meant):
    with zc.Bus("docs") as bus, pytest.raises(zc.ConfigError, match=rf"write bus.consume\('{meant}', "):
        bus.consume(topic, print, queue="q")


class OwnStore:
    """Has only the methods of ``Store``. ``isinstance`` ignores those of a ``__getattr__``."""

    def __init__(self):
        store = MemoryStore()
        vars(self).update({name: getattr(store, name) for name in vars(Store) if not name.startswith("_")})


@pytest.mark.parametrize(("store", "text"), [(None, "no store="), ("copies", "'copies'"), (OwnStore(), "OwnStore")])
def test_store_without_queues_is_refused_by_name(store, text):
    async def use():
        async with zc.AsyncBus("docs") as bus:
            with pytest.raises(zc.ConfigError, match=f"{text}.*was not stored"):
                await bus.enqueue("t", 1)
            with pytest.raises(zc.ConfigError, match=text):
                await bus.consume("t", print, queue="q")

    with Simulation(1, 1) as cluster:
        cluster.store = store
        cluster.start("a")
        cluster.run_on("a", use, 10_000)
