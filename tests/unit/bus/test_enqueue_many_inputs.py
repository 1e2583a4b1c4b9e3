"""What people pass to ``enqueue_many`` gives the intended messages, or an error before anything is stored."""

import csv
import io
import subprocess
import sys
from pathlib import Path

import pytest

import zmqcluster as zc
from tests.support.stores.either_store import execute
from zmqcluster.bus.stored_queues import enqueue_many

np = pytest.importorskip("numpy")
pd = pytest.importorskip("pandas")
tqdm = pytest.importorskip("tqdm").tqdm

IDS = list("abcdefg")
NUMBERS = list(range(7))
TABLE = pd.DataFrame({"id": IDS, "number": NUMBERS})

QUERY_SETS = """
import sys
import django, pytest, zmqcluster as zc
from django.conf import settings
from django.db import connection, models

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()

class Order(models.Model):
    code = models.CharField(max_length=9, unique=True)
    item = models.CharField(max_length=9)
    class Meta:
        app_label = "shop"

with connection.schema_editor() as editor:
    editor.create_model(Order)
Order.objects.bulk_create(Order(code=code, item=code.upper()) for code in "cab")

def columns(orders):
    return {"values": orders.values_list("item", flat=True), "ids": orders.values_list("code", flat=True)}

with zc.Bus("shop", store=sys.argv[1]) as bus:
    by_pk = Order.objects.order_by("pk")
    unordered, shuffled, by_code = Order.objects, Order.objects.order_by("?"), Order.objects.order_by("code")
    for one, other in [(unordered, unordered), (shuffled, shuffled), (by_pk, by_code), (by_pk, by_pk.reverse())]:
        with pytest.raises(zc.ConfigError, match="do not have the same order"):
            bus.enqueue_many("wrong", columns(one)["values"], ids=columns(other)["ids"])
    with pytest.raises(zc.ConfigError, match="fewer ids"):
        bus.enqueue_many("wrong", Order.objects.values("item"), ids=["c", "a"])
    bus.enqueue_many("ordered", columns(by_pk)["values"], ids=columns(Order.objects.order_by("id"))["ids"])
"""


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.setattr(enqueue_many, "CHUNK_MAX", 2)
    return str(tmp_path / "docs.db")


@pytest.fixture
def bus(store):
    with zc.Bus("docs", store=store) as bus:
        bus.enqueue("other", 0)  # which creates the tables
        yield bus


def stored(store, topic="t"):
    rows = execute(store, f"SELECT id, value FROM zmqcluster_messages WHERE topic = '{topic}' ORDER BY number")
    return [(message_id, zc.decode(value)) for message_id, value in rows]


def bar(items, **options):
    return tqdm(items, file=io.StringIO(), **options)


def lines():
    return io.StringIO("number\n" + "".join(f"{each}\n" for each in NUMBERS))


def test_mistakes_store_nothing(bus, store):
    one_short = TABLE["id"].where(TABLE["id"] != "b").dropna()
    mistakes = [
        (TABLE, None, r'to_dict\("records"\)'),
        (bar(TABLE), None, "cannot be a DataFrame"),
        (type("GeoDataFrame", (pd.DataFrame,), {})(TABLE), None, "cannot be a GeoDataFrame"),
        (["x"], TABLE[["id"]], "one column"),
        (TABLE["number"], one_short, "different indexes"),
        (TABLE["number"][::-1], TABLE["id"], "different indexes"),
        (bar(TABLE["number"][::-1]), TABLE["id"], "different indexes"),
        (TABLE["number"], list(one_short), "fewer ids"),
        (TABLE["number"], TABLE["id"].where(TABLE["id"] != "g"), "not nan"),
        (TABLE["number"], TABLE.index, r"str\(\)"),
        (pd.Series([*NUMBERS[1:], object()]), IDS, "object"),
        (np.arange(6), np.array(IDS), "more ids"),
        (np.array(5), None, "single message"),
        (bar(NUMBERS), IDS[1:], "fewer ids"),
        (csv.reader(lines()), IDS, "fewer ids"),  # its first row is the header
        (csv.DictReader(lines()), [*IDS, "h"], "more ids"),
        (lines(), IDS, "fewer ids"),
        ([Path("a")], [Path("a")], r"str\(\)"),
    ]
    for values, ids, text in mistakes:
        with pytest.raises((zc.ConfigError, zc.EncodeError), match=text):
            bus.enqueue_many("t", values, ids=ids)
        assert stored(store) == [], text


def test_columns_readers_and_estimated_lengths_give_their_items(bus, store):
    cases = [
        (TABLE["number"], TABLE["id"], NUMBERS),
        (np.arange(7), np.array(IDS), NUMBERS),
        (np.arange(7).flat, np.array(IDS).flat, NUMBERS),
        (TABLE["number"][::-1], list(TABLE["id"]), NUMBERS[::-1]),
        ((number for _, _, number in TABLE.itertuples()), TABLE["id"], NUMBERS),
        (bar((each for each in NUMBERS), total=3), IDS, NUMBERS),
        (NUMBERS, bar((each for each in IDS), total=3), NUMBERS),
        (bar(NUMBERS), IDS, NUMBERS),
        (csv.DictReader(lines()), IDS, [{"number": str(each)} for each in NUMBERS]),
        (list(map(Path, IDS)), iter(IDS), list(map(Path, IDS))),
    ]
    for topic, (values, ids, expected) in enumerate(cases):
        returned = bus.enqueue_many(str(topic), values, ids=ids)
        assert returned == IDS and set(map(type, returned)) == {str}
        assert stored(store, topic) == list(zip(IDS, expected, strict=True))


def test_array_that_is_its_own_iterator_gives_all_its_elements(bus, store):
    ids = bus.enqueue_many("t", np.arange(6).reshape(2, 3).flat)
    assert stored(store) == list(zip(ids, range(6), strict=True))


def test_result_of_sqlalchemy_is_no_table(bus, store):
    sqlalchemy = pytest.importorskip("sqlalchemy")
    engine = sqlalchemy.create_engine("sqlite://")
    with engine.connect() as connection:
        [message_id] = bus.enqueue_many("t", connection.execute(sqlalchemy.text("SELECT 7")).scalars())
        assert bus.enqueue_many("t", connection.execute(sqlalchemy.text("SELECT 7 WHERE 0"))) == []
    engine.dispose()
    assert stored(store) == [(message_id, 7)]


def test_polars(bus, store):
    table = pytest.importorskip("polars").DataFrame({"id": IDS, "number": NUMBERS})
    for values, ids, text in [(table, None, "to_dicts"), (table["number"], table["id"][1:], "fewer ids")]:
        with pytest.raises(zc.ConfigError, match=text):
            bus.enqueue_many("t", values, ids=ids)
    bus.enqueue_many("t", table["number"], ids=table["id"])
    assert stored(store) == list(zip(IDS, NUMBERS, strict=True))


def test_query_sets(store):
    pytest.importorskip("django")
    subprocess.run([sys.executable, "-c", QUERY_SETS, store], check=True)
    assert stored(store, "wrong") == []
    assert stored(store, "ordered") == [(each, each.upper()) for each in "cab"]
