"""The members of enums between a program of this release and one of the last."""

import pytest

from tests.support.bus.scripts import output, scripts
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

ENUM = """
import enum

@zc.message
class Status(enum.StrEnum):
    PAID = "paid"
"""
SENDER = """
with zc.Bus("shop", store=STORE) as bus:
    bus.serve("reply", lambda: [Status.PAID])
    bus.serve("send", lambda: bus.request("argument", [Status.PAID], timeout_s=30))
    bus.publish("published", [Status.PAID], retain=True)
    bus.enqueue("enqueued", [Status.PAID])
    print("ready")
    bus.wait()
"""
RECEIVER = """
import queue

stored = queue.SimpleQueue()
with zc.Bus("shop", store=STORE) as bus, bus.subscribe("published") as published:
    bus.serve("argument", lambda value: repr(value))
    bus.consume("enqueued", stored.put, queue="q")
    print(published.get().value)
    print(stored.get().value)
    print(bus.request("reply", timeout_s=30))
    print(bus.request("send", timeout_s=30))
"""


@pytest.mark.parametrize(("sender", "receiver"), [(NEW, OLD), (OLD, NEW)], ids=["to the old", "from the old"])
@pytest.mark.parametrize(
    ("definition", "expected"), [(ENUM, "[<Status.PAID: 'paid'>]"), ("", "['paid']")], ids=["with the enum", "without"]
)
def test_a_member_arrives_as_itself_or_as_its_value(tmp_path, sender, receiver, definition, expected):
    store = f"STORE = {str(tmp_path / 'store.db')!r}\n"
    with scripts(tmp_path) as start:
        start(store + ENUM + SENDER, python=sender)
        assert output(start(store + definition + RECEIVER, python=receiver)).splitlines() == [expected] * 4
