"""Whatever a Bus or a commit accepts arrives equal, apart from the conversions in the table of docs/bus/types.md.

``converted`` is that table as a function. The receiver with the classes is this program. The one without them is
another OS process, which sends back what it has got.
"""

import enum
import http
import ipaddress
import queue
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import PurePosixPath
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy as np
import pandas as pd
import pydantic
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from hypothesis.extra.numpy import arrays

import zmqcluster as zc
from tests.support.bus.scripts import scripts
from tests.support.running import run
from zmqcluster.stores.memory import MemoryStore

WAIT_S = 30


class Shade(enum.Enum):
    DARK = 1


class Right(enum.Flag):
    READ = 1
    WRITE = 2


class Errors(enum.IntEnum):
    NONE = 0
    HUGE = -(2**70)


class Status(enum.StrEnum):
    PAID = "paid"
    UNSET = ""
    QUOTED = '"é\\'


class Mode(enum.IntFlag):
    READ = 4
    WRITE = 2


class Currency(str, enum.Enum):  # noqa: UP042 (programs have this form)
    EURO = "eur"


class Rate(float, enum.Enum):
    HALF = 0.5


class Label(str):
    __slots__ = ()


@dataclass
class Document:
    part: Any
    embedding: Any = field(default=None, compare=False)


@dataclass(frozen=True)
class Position:
    part: Any


@attrs.define
class Defined:
    part: Any


class Struct(msgspec.Struct):
    part: Any


class Model(pydantic.BaseModel):
    part: Any


class Row(NamedTuple):
    part: Any


RECORDS = (Document, Position, Defined, Struct, Model, Row)
ZONES = st.sampled_from([None, UTC, ZoneInfo("Europe/Berlin")])
MOMENTS = st.datetimes(datetime(1700, 1, 1), datetime(2200, 1, 1), timezones=ZONES, allow_imaginary=False)
DURATIONS = st.timedeltas(timedelta(-100_000), timedelta(100_000))
MEMBERS = st.one_of(
    st.sampled_from([*Shade, *Errors, *Status, *Currency, *Rate, http.HTTPStatus.OK]),
    st.integers(0, 3).map(Right),
    st.integers(0, 15).map(Mode),
)
OF_PANDAS = st.one_of(
    MOMENTS.map(pd.Timestamp),
    st.integers(-(2**62), 2**62).map(pd.Timestamp),  # most have nanoseconds
    DURATIONS.map(pd.Timedelta),
    DURATIONS.map(lambda duration: pd.Timedelta(duration).as_unit("ns")),
    st.integers(-(2**62), 2**62).map(pd.Timedelta),
    st.sampled_from([pd.NaT, pd.NA]),
)
STANDARD = st.one_of(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=4) | st.binary(),
    MOMENTS | st.dates() | st.times() | st.timedeltas() | st.uuids() | st.decimals(allow_nan=False),
    st.fractions() | st.complex_numbers(allow_nan=False) | st.ip_addresses() | st.just(ZoneInfo("Asia/Dubai")),
    st.text("a/", max_size=3).map(PurePosixPath),
)
SINGLES = st.sampled_from([MEMBERS, OF_PANDAS, STANDARD]).flatmap(lambda strategy: strategy)
# Only ``is`` can compare NA, so it is a key only in the examples.
KEYS = st.one_of(SINGLES, st.tuples(MEMBERS), st.builds(Position, MEMBERS)).filter(lambda key: key is not pd.NA)
ARRAYS = arrays(st.sampled_from(["f4", "i8", "?"]), (2, 1))
OTHERS = st.one_of(
    ARRAYS,
    st.binary().map(bytearray) | st.binary().map(memoryview) | st.text(max_size=2).map(Label),
    st.sampled_from([float("nan"), np.float32(0.1), "\ud800", print]),
)


def containers(parts):
    lists = st.lists(parts, max_size=3)
    dicts = st.dictionaries(KEYS, parts, max_size=2)
    return st.one_of(
        lists | lists.map(tuple) | lists.map(deque),
        dicts | dicts.map(OrderedDict) | dicts.map(lambda items: defaultdict(list, items)),
        st.sets(KEYS, max_size=3) | st.frozensets(KEYS, max_size=3) | st.lists(KEYS, max_size=2).map(Counter),
        st.builds(lambda cls, part: cls(part=part), st.sampled_from(RECORDS), parts),
        st.builds(Document, parts, ARRAYS),
    )


VALUES = st.recursive(SINGLES | OTHERS, containers, max_leaves=5)


def fields_of(record):
    return {name: getattr(record, name) for name in ("part", "embedding") if hasattr(record, name)}


def converted(value, has_classes):
    """Return what the manual says that a receiver gets."""
    cls = type(value)
    if value is pd.NaT or value is pd.NA:
        return None
    if cls is pd.Timestamp:
        return value.to_pydatetime()
    if cls is pd.Timedelta:
        return value.to_numpy().astype("m8[us]").item()
    if cls is memoryview:
        return bytes(value)
    if cls is Label:
        return str(value)
    if cls in RECORDS:
        fields = {name: converted(part, has_classes) for name, part in fields_of(value).items()}
        return cls(**fields) if has_classes else fields
    if isinstance(value, dict):
        return converted_mapping(value, has_classes)
    if cls in (list, tuple, deque, set, frozenset):
        items = [converted(each, has_classes) for each in value]
        return cls(items) if isinstance(value, list | tuple | deque) or can_be_keys(items) else Unordered(items)
    if has_classes:
        return value
    if isinstance(value, enum.Enum):
        return value.value if isinstance(value, int | float | str) else value.name or "0"
    return str(value) if cls in (PurePosixPath, ipaddress.IPv4Address, ipaddress.IPv6Address) else value


def converted_mapping(mapping, has_classes):
    pairs = [(converted(key, has_classes), converted(part, has_classes)) for key, part in mapping.items()]
    if not can_be_keys([key for key, _ in pairs]):
        return pairs
    return defaultdict(list, pairs) if type(mapping) is defaultdict else type(mapping)(dict(pairs))


def can_be_keys(values):
    return dict not in map(type, values) and len(set(values)) == len(values)


class Unordered(list):
    """The list for a set."""


def is_same(expected, arrived):
    """As ``==``, but it also compares types, zones, signs, and the fields that a class does not compare."""
    if isinstance(expected, set | frozenset | Unordered):
        cls = list if type(expected) is Unordered else type(expected)
        has_items = type(arrived) is cls and len(arrived) == len(expected)
        return has_items and all(any(is_same(each, other) for other in arrived) for each in expected)
    if type(arrived) is not type(expected):
        return False
    if type(expected) in RECORDS:
        return is_same(fields_of(expected), fields_of(arrived))
    if isinstance(expected, dict):
        return is_same(list(expected.items()), list(arrived.items()))
    if isinstance(expected, list | tuple | deque):
        return len(arrived) == len(expected) and all(map(is_same, expected, arrived, strict=True))
    if type(expected) is np.ndarray:
        return (arrived.dtype, arrived.shape, arrived.tobytes()) == (expected.dtype, expected.shape, expected.tobytes())
    if type(expected) is datetime:  # a fixed offset needs no fold
        return (arrived.isoformat(), arrived.tzinfo) == (expected.isoformat(), expected.tzinfo)
    return repr(arrived) == repr(expected)


def is_refused(value, is_commit=False):
    """Whether the manual says that the call raises."""
    cls = type(value)
    if cls in (pd.Timestamp, pd.Timedelta):
        return value.nanosecond != 0 if cls is pd.Timestamp else value.nanoseconds != 0
    if cls in RECORDS:
        return is_refused(value.part, is_commit)
    if isinstance(value, dict | set | frozenset) and any(key is None for key in value) and pd.NaT in value:
        return True
    if isinstance(value, dict):
        return is_refused(list(value.items()), is_commit)
    if isinstance(value, list | tuple | deque | set | frozenset):
        return any(is_refused(each, is_commit) for each in value)
    return value is print or (cls is str and value == "\ud800") or (cls is Label and is_commit)


def check(value, send, has_classes, is_commit=False):
    """``send`` returns what has arrived."""
    if is_refused(value, is_commit):
        with pytest.raises(zc.ServerExited, match="StateNotEncodable") if is_commit else pytest.raises(zc.EncodeError):
            send(value)
    else:
        arrived = send(value)
        assert is_same(converted(value, has_classes), arrived), arrived


# --- commits


class Keeper(zc.GenServer, durable="test arriving values"):
    kept: Any = None
    history: zc.Log[Any]

    @zc.call
    def keep(self, where: str) -> None:
        if where == "attribute":
            self.kept = given_values.pop()
        else:
            self.history.append(given_values.pop())

    @zc.call(read_only=True)
    async def read(self, where: str) -> None:
        given_values.append(self.kept if where == "attribute" else await self.history.get(0))


given_values = []  # values pass through here, so that only the commit encodes them


def after_restart(where, value):
    async def main():
        keeper = await Keeper.start(name="one")
        given_values.append(value)
        await keeper.keep(where)
        await zc.stop(keeper)
        await (await Keeper.start(name="one")).read(where)

    run(main, store=MemoryStore())
    return given_values.pop()


@pytest.mark.parametrize("where", ["attribute", "row"])
@settings(max_examples=60)
@given(value=VALUES)
@example(value=[Document(Status.PAID, np.ones(2)), pd.NaT, pd.Timestamp(0, tz=UTC), pd.Timedelta(days=1)])
def test_a_commit_saves_what_it_accepts(where, value):
    check(value, lambda value: after_restart(where, value), has_classes=True, is_commit=True)


# --- the Bus

STRANGER = """
def send_back(message):
    bus.publish("back", [message.value, message.headers])

def first_item():
    with bus.stream("own.items") as items:
        return next(items)

with zc.Bus("values", store=STORE) as bus:
    bus.on("stranger.published", send_back)
    bus.consume("stranger.enqueued", send_back, queue="stranger")
    bus.serve("stranger.argument", lambda value: value)
    bus.serve("stranger.reply", lambda: bus.request("own.reply"))
    bus.serve("stranger.item", first_item)
    signal.alarm(0)
    print("ready")
    bus.wait()
"""


class Routes:
    """Each method sends a value to the ``receiver``, "own" or "stranger", and returns what has arrived there."""

    def __init__(self, bus):
        self.bus = bus
        self.value = None
        self.messages = queue.SimpleQueue()
        bus.on("back", lambda message: self.messages.put(message.value))
        bus.on("own.published", self._note)
        bus.consume("own.enqueued", self._note, queue="own")
        bus.serve("own.argument", lambda value: value)
        bus.serve("own.reply", lambda: self.value)
        bus.serve("own.items", self._items)
        bus.serve("own.item", self._first_item)

    def _note(self, message):
        self.messages.put([message.value, message.headers])

    def _items(self):
        yield self.value

    def _first_item(self):
        with self.bus.stream("own.items") as items:
            return next(items)

    def _arrived(self, headers):
        value, arrived_headers = self.messages.get(timeout=WAIT_S)
        assert arrived_headers == headers
        return value

    def publish(self, receiver, value):
        self.bus.publish(f"{receiver}.published", value)
        return self._arrived({})

    def publish_with_headers(self, receiver, value):
        self.bus.publish(f"{receiver}.published", value, headers={"tenant": "a"})
        return self._arrived({"tenant": "a"})

    def enqueue(self, receiver, value):
        self.bus.enqueue(f"{receiver}.enqueued", value, headers={"tenant": "a"})
        return self._arrived({"tenant": "a"})

    def argument(self, receiver, value):
        return self.bus.request(f"{receiver}.argument", value, timeout_s=WAIT_S)

    def reply(self, receiver, value):
        return self._result(f"{receiver}.reply", value)

    def item(self, receiver, value):
        return self._result(f"{receiver}.item", value)

    def _result(self, service, value):
        self.value = value
        try:
            return self.bus.request(service, timeout_s=WAIT_S)
        except zc.RemoteError as error:
            if "EncodeError" in str(error):
                raise zc.EncodeError("the result", str(error)) from error
            raise


@pytest.fixture
def routes(tmp_path):
    store = str(tmp_path / "store.db")
    with pytest.MonkeyPatch.context() as patch, scripts(tmp_path) as start:
        patch.setenv("HOME", str(tmp_path))
        patch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
        with zc.Bus("values", store=store) as bus:
            routes = Routes(bus)
            start(STRANGER.replace("STORE", repr(store)))
            bus.request("stranger.reply", timeout_s=WAIT_S)  # they have connected
            yield routes


@pytest.mark.cluster
@pytest.mark.parametrize("receiver", ["own", "stranger"])
def test_a_bus_delivers_what_it_accepts(routes, receiver):
    sends = [routes.publish, routes.publish_with_headers, routes.enqueue, routes.argument, routes.reply, routes.item]

    @settings(max_examples=60)
    @given(value=VALUES)
    @example(value={Status.PAID: [Errors.NONE, Mode(7), Currency.EURO], "code": http.HTTPStatus.OK})
    @example(value=[Document(Rate.HALF, np.ones(2)), Counter([Position(1)]), Shade.DARK, 1j])
    @example(value=[pd.NaT, pd.NA, pd.Timestamp(0, tz=UTC), pd.Timedelta(days=1)])
    @example(value={None: 1, pd.NaT: 2})
    def law(value):
        for send in sends:
            check(value, partial(send, receiver), has_classes=receiver == "own")

    law()
