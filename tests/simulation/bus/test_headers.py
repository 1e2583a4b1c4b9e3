"""The headers of a message stay with it, and those who cannot read them still get its value."""

import copy
import enum
import pickle
from types import MappingProxyType

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import SCOPE
from tests.support.bus.bus_world import world as world
from zmqcluster.bus import retained
from zmqcluster.bus.asynchronous import attachment_of
from zmqcluster.bus.headers import HEADERS_BYTES_MAX
from zmqcluster.core import Delivery, headers_prefix
from zmqcluster.support.constants import LONG_ENVELOPE_BYTES

pytestmark = pytest.mark.usefixtures("quiet")

HEADERS = {"tenant": "å", "": ""}
LARGE_HEADERS = {"note": "x" * 10_000}
values = pytest.mark.parametrize(
    "value", [1, bytes(LONG_ENVELOPE_BYTES - 8), bytes(600_000)], ids=["short", "long with its headers", "long"]
)
subscriptions = pytest.mark.parametrize(
    "options", [{}, {"queue": "workers"}, {"latest": True}], ids=["plain", "queue", "latest"]
)
places = pytest.mark.parametrize("name", ["a", "b"], ids=["same node", "other node"])


@pytest.fixture
def pair(world):
    world.start("a")
    world.start("b")
    world.meet()
    return world


def arrived(reader):
    reader.read()
    assert reader.gaps == []
    return [(each.value, each.headers) for each in reader.messages]


@places
@subscriptions
@values
def test_headers_arrive_with_their_message_only(pair, name, options, value):
    reader = pair.subscribe(name=name, **options)
    for headers in (HEADERS, None, {}):
        pair.publish(value, headers=headers)
        reader.read()
    assert arrived(reader) == [(value, HEADERS), (value, {}), (value, {})]


@subscriptions
@values
def test_first_broadcast_keeps_its_headers(world, options, value):
    world.start("b")
    world.cut()
    reader = world.subscribe(**options)
    world.start("a")
    world.publish(value, headers=HEADERS)
    world.heal()
    assert arrived(reader) == [(value, HEADERS)]


@pytest.mark.parametrize("latest", [False, True])
def test_replay_and_past_have_the_headers(pair, latest):
    reader = pair.subscribe(latest=latest)
    pair.cut()
    pair.meet(3)
    pair.publish(1, headers=HEADERS)
    pair.heal()
    for each in (reader, pair.subscribe(past_s=10), pair.subscribe(name="a", past_s=10)):
        assert arrived(each) == [(1, HEADERS)]


@places
@values
def test_retained_value_keeps_its_headers(pair, name, value):
    pair.publish(value, headers=HEADERS, retain=True)
    assert arrived(pair.subscribe(name=name)) == [(value, HEADERS)]


@values
def test_member_hands_its_messages_over(pair, value):
    pair.start("c")
    pair.meet()
    leaving = pair.subscribe(queue="workers")
    pair.publish(value, headers=HEADERS, every_ms=100)
    staying = pair.subscribe(name="c", queue="workers")
    pair.run("b", leaving.subscription.__aexit__, None, None, None)
    assert arrived(staying) == [(value, HEADERS)]


@places
@values
def test_process_of_a_pubsub_gets_the_value(pair, name, value):
    pubsub = zc.PubSub(SCOPE)
    received = []

    async def listen():
        await zc.Supervisor.start_link([pubsub])
        pubsub.subscribe("t")
        received.append(await zc.receive())

    pair.cluster.spawn(name, listen)
    pair.meet(1)
    pair.publish(value, headers=HEADERS, every_ms=500)
    assert received == [value]


def test_each_subscription_has_its_own_copy_as_of_the_call(pair):
    readers = [pair.subscribe(), pair.subscribe()]
    headers = dict(HEADERS)

    async def publish():
        publishing = pair.buses["a"].publish("t", 1, headers=headers)
        headers.clear()
        await publishing

    pair.run("a", publish)
    arrived(readers[0])[0][1].clear()
    assert arrived(readers[1]) == [(1, HEADERS)]


# --- bounds and errors


def test_headers_count_in_the_history(world):
    world.start("a", history_bytes=25_000)
    world.meet()
    world.publish(1, 2, 3, 4, headers=LARGE_HEADERS)
    assert world.subscribe(name="a", past_s=5).read() == ["lost", 3, 4]


def test_headers_count_among_the_retained_bytes(pair, monkeypatch):
    monkeypatch.setattr(retained, "RETAINED_BYTES_MAX", 5_000)
    with pytest.raises(zc.UsageError, match="retains at most"):
        pair.publish(1, headers=LARGE_HEADERS, retain=True)


def test_any_mapping_of_texts_is_accepted(pair):
    tenant = enum.StrEnum("Tenant", ["oslo"]).oslo
    reader = pair.subscribe()
    pair.publish(1, headers=MappingProxyType({tenant: tenant}))
    assert repr(arrived(reader)) == "[(1, {'oslo': 'oslo'})]"


@pytest.mark.parametrize(
    ("headers", "problem"),
    [
        ([("token", "secret")], "headers is a dict of texts, not a value of type list"),
        ("", "headers is a dict of texts"),
        ({1: "secret"}, "the name of a header is a str, not int"),
        ({"zc.enums": "mine"}, "the header 'zc.enums' is reserved"),
        ({"token": b"secret"}, "the header 'token' must be a str, not bytes"),
        ({"token": "secret\ud800"}, "valid Unicode"),
        ({"token": "secret" * HEADERS_BYTES_MAX}, "at most 16 KiB"),
        ({"token": "å" * (HEADERS_BYTES_MAX // 2)}, "at most 16 KiB"),
    ],
)
def test_wrong_headers_are_refused_at_the_call(headers, problem):
    with pytest.raises(zc.ConfigError, match=problem) as raised:
        zc.Bus(SCOPE).publish("t", 1, headers=headers)
    assert "secret" not in str(raised.value)


MALFORMED = [
    b"\xc1",
    b"\xc1\0\0",
    b"\xc1\xff\xff\x80\1",
    headers_prefix(zc.encode({})),
    headers_prefix(b"") + b"\1",
    headers_prefix(b"\x81\xa1a") + b"\1",
    headers_prefix(b"\x80\1") + b"\1",
    headers_prefix(b"\x81\x90\xa0") + b"\1",
    headers_prefix(b"\x81\xa1\xff\xa0") + b"\1",
    headers_prefix(zc.encode(["a", "b"])) + b"\1",
    headers_prefix(zc.encode({"a": 1})) + b"\1",
    headers_prefix(zc.encode({1: "a"})) + zc.encode(bytes(600_000)),
    headers_prefix(b"\x80") * 2 + b"\1",
]


def test_malformed_headers_are_a_gap(pair):
    reader = pair.subscribe()
    topics = pair.run("a", attachment_of, pair.buses["a"]).endpoint.topics
    for payload in MALFORMED:
        pair.cluster.at("a", lambda payload=payload: topics.publish(Delivery("t", payload)))
        pair.publish(2)
        assert reader.read() == ["invalid", 2], payload[:20]


# --- Message


def test_headers_are_no_field_of_a_message(pair):
    reader = pair.subscribe()
    pair.publish(1, headers=HEADERS)
    reader.read()
    [message] = reader.messages
    made = zc.Message("t", 1, message.publisher)
    assert (message, repr(message)) == (made, repr(made))
    assert b"headers" not in pickle.dumps(made)
    assert made.headers == {}
    assert pickle.loads(pickle.dumps(message)).headers == copy.copy(message).headers == HEADERS
    made.headers = HEADERS
    assert made.headers == HEADERS
