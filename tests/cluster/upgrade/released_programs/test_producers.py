"""Programs of 0.8 that enqueue: what they pass to ``enqueue`` and ``enqueue_many``, and what they get back."""

import io
import re
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from datetime import timedelta

import pytest

import zmqcluster as zc

COUNT = 1_200  # more than one chunk
IDS = [f"order-{number}" for number in range(COUNT)]


@pytest.fixture
def bus(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    with zc.Bus("shop", store=str(tmp_path / "shop.db")) as bus:
        yield bus


def consumed(bus):
    found = {}
    bus.consume("t", lambda message: found.update({message.id: message.value}), queue="q")
    bus.stored_queue("q").join(timeout_s=60)
    return found


@pytest.mark.parametrize("ids_class", ["builtins.list", "numpy.array", "pandas.Series"])
def test_generator_may_wait_for_its_consumers(bus, ids_class):
    module, name = ids_class.split(".")
    ids = getattr(pytest.importorskip(module), name)(IDS)
    has_consumed = threading.Event()
    bus.consume("t", lambda message: has_consumed.set(), queue="q")

    def throttled():
        for number in range(COUNT):
            if number == COUNT - 1:
                assert has_consumed.wait(20), "no chunk has been stored yet"
            yield number

    assert bus.enqueue_many("t", throttled(), ids=ids) == IDS


def test_lazy_sequence_computes_each_item_once(bus):
    issued = []

    class Invoices(Sequence):
        def __len__(self):
            return 3

        def __getitem__(self, position):
            issued.append(range(3)[position])
            return f"invoice {len(issued)}"

    bus.enqueue_many("t", Invoices(), ids=IDS[:3])
    assert sorted(consumed(bus).values()) == ["invoice 1", "invoice 2", "invoice 3"]


def test_iterable_may_refuse_to_tell_its_length(bus):
    class Dataset:
        def __iter__(self):
            return iter("ab")

        def __len__(self):
            raise NotImplementedError

    assert bus.enqueue_many("t", Dataset(), ids=IDS[:2]) == IDS[:2]


def test_table_that_iterates_over_its_rows_gives_them(bus):
    pandas = pytest.importorskip("pandas")

    class Orders(pandas.DataFrame):
        def __iter__(self):
            return iter(self["item"].tolist())

    bus.enqueue_many("t", Orders({"item": ["tea", "rice"]}), ids=["a", "b"])
    assert consumed(bus) == {"a": "tea", "b": "rice"}


def test_columns_files_and_progress_bars_are_paired_by_position(bus):
    pandas, tqdm = pytest.importorskip("pandas"), pytest.importorskip("tqdm").tqdm
    bus.enqueue_many("t", pandas.Series([1, 2], index=[7, 3]), ids=pandas.Series(["a", "b"]))
    bus.enqueue_many("t", pandas.DataFrame({"price": [0]}).columns, ids=["c"])
    bus.enqueue_many("t", io.StringIO("line"), ids=["d"])
    bus.enqueue_many("t", tqdm(iter([5, 6]), total=9, file=io.StringIO()), ids=["e", "f"])
    assert consumed(bus) == {"a": 1, "b": 2, "c": "price", "d": "line", "e": 5, "f": 6}


MAILING = """
import django, zmqcluster as zc
from django.conf import settings
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()

class User(models.Model):
    name = models.CharField(max_length=9, unique=True)
    address = models.CharField(max_length=9, unique=True)
    class Meta:
        app_label = "shop"

with connection.schema_editor() as editor:
    editor.create_model(User)
User.objects.bulk_create([User(name="amy", address="z@x"), User(name="bob", address="y@x")])

sent = []
with zc.Bus("shop", store="shop.db") as bus, CaptureQueriesContext(connection) as queries:
    for _ in range(2):  # the ids only make a second run harmless
        addresses, names = (User.objects.values_list(field, flat=True) for field in ("address", "name"))
        bus.enqueue_many("mail", addresses, ids=names)
    bus.consume("mail", lambda message: sent.append(message.value), queue="q")
    bus.stored_queue("q").join()
print(*sorted(sent), len(queries))
"""


def test_query_sets_without_an_order_are_stored_with_one_query_each(tmp_path, monkeypatch):
    pytest.importorskip("django")
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    ran = subprocess.run([sys.executable, "-c", MAILING], cwd=tmp_path, capture_output=True, text=True)
    assert ran.stdout.split() == ["y@x", "z@x", "4"], ran.stderr


def test_message_can_be_parked_for_any_number_of_years(bus):
    bus.consume("t", print, queue="q")
    for years in range(1, 100):
        bus.enqueue("t", "parked", delay_s=timedelta(days=365 * years).total_seconds())
        bus.enqueue("t", "parked", delay_s=years * 365.25 * 86_400)
    assert bus.stored_queue("q").counts().delayed == 2 * 99


@pytest.mark.parametrize("delay_s", [2e9, 1_999_999_999, 2**31 - 1, 25_000 * 86_400, 3e9])
def test_constant_for_never_is_accepted_when_the_calendar_reaches_it(bus, monkeypatch, delay_s):
    bus.consume("t", print, queue="q")
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: delay_s - 60.5)
        bus.enqueue("t", "parked", delay_s=delay_s)
    assert bus.stored_queue("q").counts().delayed == 1


@pytest.mark.parametrize("delay_s", [float("nan"), float("inf"), True, "5", None, timedelta(1), [1], 1e12])
def test_bad_delay_is_a_config_error(bus, delay_s):
    with pytest.raises(zc.ConfigError, match="delay_s"):
        bus.enqueue("t", 1, delay_s=delay_s)


def test_overdue_reminder_that_falls_back_to_no_delay_is_stored_once(bus):
    due_time = time.time() - 5
    try:
        bus.enqueue("t", "reminder", delay_s=due_time - time.time())
    except zc.ConfigError:
        bus.enqueue("t", "reminder")
    assert list(consumed(bus).values()) == ["reminder"]


def test_generated_ids_of_one_call_are_32_hex_digits_in_order(bus):
    ids = bus.enqueue_many("t", range(500))
    assert ids == sorted(set(ids))
    assert all(re.fullmatch("[0-9a-f]{32}", each) for each in [*ids, bus.enqueue("t", 0)])


def test_join_with_a_positional_timeout_raises_timeout_error(bus):
    bus.consume("t", print, queue="q")
    message_id = bus.enqueue("t", 1, delay_s=3_600)
    queue = bus.stored_queue("q")
    with pytest.raises(TimeoutError, match="the stored queue 'q' has not finished within 0 s"):
        queue.join(0)
    assert queue.cancel(message_id) is True
    assert not any(queue.join(0))


def test_publish_takes_four_positional_arguments(bus):
    bus.publish("settings", 1, {"by": "amy"}, True)
    with bus.subscribe("settings") as settings:
        assert settings.get(timeout_s=20).headers == {"by": "amy"}
    with pytest.raises(TypeError):
        bus.publish("settings", 1, None, False, 5)
