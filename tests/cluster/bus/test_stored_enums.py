"""A stored member of an enum arrives as its value in a program without the enum, wherever the message has been."""

import subprocess

import pytest

from tests.support.bus.scripts import output, scripts
from tests.support.postgres_server import new_database
from tests.support.releases import NEW, PYTHON_0_9, needs_0_9

pytestmark = pytest.mark.cluster

PRODUCER = """
import enum

class Status(enum.StrEnum):
    PAID = "bezahlt '%s é"

class Level(enum.IntEnum):
    NONE = 0

with zc.Bus("shop", store=STORE) as bus:
    bus.enqueue("orders", [Status.PAID, Level.NONE], {"tenant": "a"})
    bus.enqueue_many("orders", [Level.NONE, "plain"])
"""
CONSUMER = """
import queue

received = queue.SimpleQueue()
with zc.Bus("shop", store=STORE) as bus:
    bus.consume(TOPIC, received.put, queue=TOPIC, ordered=True)
    for _ in range(3):
        message = received.get()
        print(ascii((message.value, message.headers)))
"""
FORWARDER = """
import dataclasses

@dataclasses.dataclass
class Summary:
    kind: str

with zc.Bus("shop", store=STORE) as bus:
    def forward(message):
        bus.enqueue("summaries", Summary(type(message.value).__name__), message.headers)

    bus.consume("orders", forward, queue="orders", ordered=True)
    bus.stored_queue("orders").join()
"""


def run(start, store, source, topic="orders", python=NEW):
    return output(start(f"STORE, TOPIC = {store!r}, {topic!r}\n{source}", python=python)).splitlines()


def test_values_survive_postgres_and_its_backup(tmp_path):
    first, second = new_database(), new_database()
    backup = str(tmp_path / "backup.db")
    with scripts(tmp_path) as start:
        run(start, first, PRODUCER)
        for command in ["backup", backup, "--store", first], ["restore", backup, "--store", second]:
            subprocess.run([NEW, "-m", "zmqcluster", *command], check=True, capture_output=True)
        expected = [(["bezahlt '%s é", 0], {"tenant": "a"}), (0, {}), ("plain", {})]
        assert run(start, second, CONSUMER) == list(map(ascii, expected))


@needs_0_9
def test_header_that_0_9_has_forwarded_with_another_value_is_ignored(tmp_path):
    store = str(tmp_path / "store.db")
    with scripts(tmp_path) as start:
        run(start, store, PRODUCER)
        run(start, store, FORWARDER, python=PYTHON_0_9)
        expected = [({"kind": "list"}, {"tenant": "a"}), ({"kind": "str"}, {}), ({"kind": "str"}, {})]
        assert run(start, store, CONSUMER, "summaries") == list(map(ascii, expected))
