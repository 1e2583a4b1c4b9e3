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
    bus.enqueue_many("unordered", **columns(Order.objects))  # SQLite reads the codes from their index
    with pytest.raises(zc.ConfigError, match="fewer ids"):
        bus.enqueue_many("wrong", Order.objects.values("item"), ids=["c", "a"])
    bus.enqueue_many("ordered", **columns(Order.objects.order_by("pk")))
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
        (bar(TABLE), None, "cannot be a pandas.DataFrame"),
        (type("GeoDataFrame", (pd.DataFrame,), {})(TABLE), None, "cannot be a pandas.DataFrame"),
        (["x"], TABLE[["id"]], "one column"),
        (TABLE["number"], one_short, "fewer ids"),
        (TABLE["number"], TABLE["id"].where(TABLE["id"] != "g"), "not nan"),
        (TABLE["number"], TABLE.index, r"str\(\)"),
        (pd.Series([*NUMBERS, None], dtype="Int64"), None, "NAType"),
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


def test_columns_readers_and_estimated_lengths_give_their_items(bus, store, caplog):
    cases = [
        (TABLE["number"], TABLE["id"], NUMBERS),
        (np.arange(7), np.array(IDS), NUMBERS),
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
    assert "enqueue_many" not in caplog.text


def test_values_beyond_the_bound_of_the_reading_ahead_are_all_stored(bus, store, monkeypatch, caplog):
    monkeypatch.setattr(enqueue_many, "VALUES_AHEAD_BYTES_MAX", 1)
    bus.enqueue_many("t", bar((each for each in NUMBERS), total=3), ids=IDS)
    assert stored(store) == list(zip(IDS, NUMBERS, strict=True))
    assert "Unless that is an estimate" in caplog.text


def test_series_with_another_index_is_paired_by_position_with_a_warning(bus, store, caplog):
    bus.enqueue_many("t", TABLE["number"][::-1], ids=pd.Series(IDS[::-1]))
    assert stored(store) == list(zip(IDS, NUMBERS, strict=True))[::-1]
    assert "different indexes" in caplog.text


def test_polars(bus, store):
    table = pytest.importorskip("polars").DataFrame({"id": IDS, "number": NUMBERS})
    for values, ids, text in [(table, None, "to_dicts"), (table["number"], table["id"][1:], "fewer ids")]:
        with pytest.raises(zc.ConfigError, match=text):
            bus.enqueue_many("t", values, ids=ids)
    bus.enqueue_many("t", table["number"], ids=table["id"])
    assert stored(store) == list(zip(IDS, NUMBERS, strict=True))


def test_query_sets(store):
    pytest.importorskip("django")
    ran = subprocess.run([sys.executable, "-c", QUERY_SETS, store], check=True, capture_output=True, text=True)
    assert ran.stderr.count("one of these two QuerySets has no order") == 1
    assert len(stored(store, "unordered")) == 3
    assert stored(store, "wrong") == []
    assert stored(store, "ordered") == [(each, each.upper()) for each in "cab"]
