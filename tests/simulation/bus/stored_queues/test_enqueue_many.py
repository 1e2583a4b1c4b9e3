"""``enqueue_many``: its order, its chunks, and what its caller learns of an error."""

import itertools

import pytest

import zmqcluster as zc
from zmqcluster.bus.stored_queues import enqueue_many as module

NAMES = list("abcdefgh")


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(module, "CHUNK_MAX", 3)


def enqueue_many(world, values, **options):
    return world.run("a", world.buses["a"].enqueue_many, "t", values, **options)


def test_values_keep_their_order_and_share_the_options(world):
    reader = world.subscribe(name="a")
    world.consume("b", ordered=True)
    ids = enqueue_many(world, iter(NAMES), headers={"by": "x"}, delay_s=5)
    assert reader.read() == NAMES
    assert world.tries == []
    world.pass_s(6)
    assert [(each.message.id, each.message.value) for each in world.tries] == list(zip(ids, NAMES, strict=True))
    assert all(each.message.headers == {"by": "x"} for each in world.tries)


def test_no_values_store_nothing(world):
    assert enqueue_many(world, []) == enqueue_many(world, iter([]), ids=[]) == world.store.ids() == []


class ProgressBar:
    """Like tqdm, it looks like a collection, and can be read only once."""

    def __init__(self, items):
        self._items = iter(items)

    def __iter__(self):
        yield from self._items

    def __len__(self):
        raise TypeError("a generator has no length")

    def __contains__(self, item):
        return item in self._items


@pytest.mark.parametrize("read_once", [iter, ProgressBar])
def test_one_generator_can_be_both_the_values_and_the_ids(world, read_once):
    names = read_once(NAMES)
    assert enqueue_many(world, names, ids=names) == world.store.ids() == NAMES


@pytest.mark.parametrize("count", [2, 6, 8])
def test_ids_that_are_drawn_from_the_generator_of_the_values_are_refused(world, count):
    numbers = iter(range(count))
    with pytest.raises(zc.ConfigError, match="one generator"):
        enqueue_many(world, numbers, ids=map(str, numbers))
    assert world.store.ids() == []


@pytest.mark.parametrize(
    ("value", "expected"), [(1, [0, 0, 0, 3, 3, 3]), (bytes(600_000), [0, 0, 2, 2, 4, 4])], ids=type
)
def test_generator_is_read_one_chunk_at_a_time(world, value, expected):
    stored_counts = []

    def values():
        for _ in range(6):
            stored_counts.append(len(world.store.ids()))
            yield value

    enqueue_many(world, values())
    assert stored_counts == expected


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"values": "abc"}, zc.ConfigError),
        ({"values": b"abc"}, zc.ConfigError),
        ({"values": {"a": 1}}, zc.ConfigError),
        ({"values": 7}, zc.ConfigError),
        ({"values": [*NAMES, object()]}, zc.EncodeError),
        ({"ids": "abcdefgh"}, zc.ConfigError),
        ({"ids": NAMES[1:]}, zc.ConfigError),
        ({"ids": iter(NAMES[1:])}, zc.ConfigError),
        ({"ids": map(str, itertools.count())}, zc.ConfigError),
        ({"ids": set(NAMES)}, zc.ConfigError),
        ({"values": iter(NAMES), "ids": NAMES[1:]}, zc.ConfigError),
        ({"values": iter(NAMES), "ids": map(str, itertools.count())}, zc.ConfigError),
        ({"values": iter([*NAMES[1:], object()]), "ids": NAMES}, zc.EncodeError),
        ({"values": iter(NAMES), "ids": iter([*NAMES[1:], 7])}, zc.ConfigError),
        ({"ids": [*NAMES[1:], 7]}, zc.ConfigError),
        ({"ids": [*NAMES[1:], "a\0"]}, zc.ConfigError),
        ({"delay_s": float("nan")}, zc.ConfigError),
        ({"delay_s": -float("inf")}, zc.ConfigError),
        ({"delay_s": float("inf")}, zc.ConfigError),
        ({"delay_s": 1_800_000_000_000}, zc.ConfigError),  # a Unix time in ms
        ({"delay_s": "1"}, zc.ConfigError),
        ({"keep_s": [1]}, zc.ConfigError),
        ({"keep_s": None}, zc.ConfigError),
        ({"timeout_s": 0}, zc.ConfigError),
        ({"headers": {"a": 1}}, zc.ConfigError),
    ],
)
def test_bad_argument_raises_before_anything_is_stored(world, arguments, error):
    with pytest.raises(error):
        enqueue_many(world, **{"values": NAMES} | arguments)
    assert world.store.ids() == []


def test_error_of_a_generator_counts_the_confirmed(world):
    with pytest.raises(zc.EncodeError) as raised:
        enqueue_many(world, iter([*NAMES, object()]))
    assert raised.value.__notes__ == ["enqueue_many had confirmed the first 6 messages"]
    assert len(world.store.ids()) == 6


def test_values_without_an_end_are_refused_with_ids(world, monkeypatch):
    monkeypatch.setattr(module, "HELD_BYTES_MAX", 10_000)
    with pytest.raises(zc.ConfigError, match="several calls"):
        enqueue_many(world, itertools.count(), ids=map(str, itertools.count()))
    assert world.store.ids() == []


def test_generator_may_reuse_its_object(world):
    def rows(row):
        for row["name"] in NAMES:
            yield row

    reader = world.subscribe(name="a")
    enqueue_many(world, rows({}), ids=NAMES)
    assert reader.read() == [{"name": each} for each in NAMES]


def test_outage_says_how_many_are_confirmed_and_a_repeat_is_safe(world):
    reader = world.subscribe(name="a")
    world.store.on_change = lambda node: world.store.away.update([node] * (len(world.store.ids()) == 6))
    with pytest.raises(zc.EnqueueError, match="confirmed 3 messages, and some of the others may have") as raised:
        enqueue_many(world, NAMES, ids=NAMES, timeout_s=2)
    assert (raised.value.confirmed_count, raised.value.id) == (3, "d")
    world.store.away.clear()
    assert enqueue_many(world, NAMES, ids=NAMES) == world.store.ids() == NAMES
    assert reader.read() == list("abcgh")


def test_timeout_s_applies_to_each_chunk(world):
    def values():
        for name in NAMES:
            if name in "adg":
                world.store.away.add("a")
                world.cluster.loop.call_later(2, world.store.away.clear)
            yield name

    assert enqueue_many(world, values(), timeout_s=4) == world.store.ids()
    assert len(world.store.ids()) == len(NAMES)
