"""``@message`` declares the classes of its fields, and the log names each field that is left out."""

import threading
from typing import Any

import numpy as np
import pytest

import zmqcluster as zc
from tests.support.program_releases import Releases
from tests.support.program_releases import release as release
from zmqcluster.durable.jobs.fingerprints import fingerprint
from zmqcluster.durable.once.call_fingerprints import checksum_of

PARTS = """
class Deal(enum.Enum):
    BUY = 1
@dataclass
class Lot:
    side: Deal
"""
ORDER = "@zc.message\n@dataclass\nclass Order:\n    lines: list[Lot]\n"
ORDERS = {
    "dataclass": ORDER,
    "model": "@zc.message\nclass Order(BaseModel):\n    lines: list[Lot]",
    "tuple": "@zc.message\nclass Order(NamedTuple):\n    lines: list[Lot] | None",
    "inherited": "@dataclass\nclass Base:\n    lines: list[Lot]\n@zc.message\nclass Order(Base): ...",
    "uncompared": "@zc.message\n@dataclass\nclass Order:\n    lines: list[Lot] = field(default=(), compare=False)",
}
SERVER = "class Shop(zc.GenServer):\n    @zc.call\n    def add(self, line: Lot) -> None: ...\n"
DOCUMENTS = {
    "field": "@zc.message\n@dataclass\nclass Document:\n    _part: Any = field(default=None, compare=False)",
    "private": "@zc.message\nclass Document(BaseModel):\n    _part: Any = None",
    "attribute": "@zc.message\n@dataclass\nclass Document:\n    _part = None",
}


@pytest.mark.parametrize("is_lazy", [False, True])
@pytest.mark.parametrize("kind", ORDERS)
def test_sender_and_receiver_know_the_classes_of_the_fields(release: Releases, kind: str, is_lazy: bool) -> None:
    sender = release(PARTS + ORDERS[kind], is_lazy=is_lazy)
    encoded = zc.encode(sender.Order(lines=[sender.Lot(sender.Deal.BUY)]))
    receiver = release(PARTS + ORDERS[kind], is_lazy=is_lazy)
    order: Any = zc.decode(encoded)
    assert order.lines == [receiver.Lot(receiver.Deal.BUY)]


def test_a_fingerprint_includes_a_class_only_if_a_server_declares_it(release: Releases) -> None:
    """Release 0.4.0 could not encode the others, and its jobs must resume."""
    shop = release(PARTS + ORDER)
    line = shop.Lot(shop.Deal.BUY)
    values = (shop.Deal.BUY, line, shop.Order([line]))
    zc.encode(values)
    assert {fingerprint((value,)) for value in values} == {fingerprint((print,))}
    exec(SERVER, vars(shop))
    assert len({fingerprint((value,)) for value in values}) == 3


def test_once_hashes_a_class_only_if_a_server_declares_it(release: Releases) -> None:
    """Release 0.4.0 must find the same hash when the call is repeated there."""
    shop = release(PARTS + ORDER)
    order = shop.Order([shop.Lot(shop.Deal.BUY)])
    assert checksum_of((order,), {}) == 0
    assert checksum_of((np.ones(2),), {}) != 0
    exec(SERVER, vars(shop))
    assert checksum_of((order,), {}) != 0


def test_a_class_of_a_field_does_not_hide_one_that_has_moved(release: Releases) -> None:
    before = release(PARTS + SERVER)
    encoded = zc.encode(before.Lot(before.Deal.BUY))
    moved = release(PARTS + SERVER, "moved")
    zc.encode(release.add(PARTS + ORDER, "events").Deal.BUY)
    assert zc.decode(encoded) == moved.Lot(moved.Deal.BUY)


@pytest.mark.parametrize("part", [threading.Lock(), {"lock": threading.Lock()}], ids=["lock", "dict"])
@pytest.mark.parametrize("kind", DOCUMENTS)
def test_a_part_that_is_left_out_warns_once(
    release: Releases, kind: str, part: object, caplog: pytest.LogCaptureFixture
) -> None:
    document = release(DOCUMENTS[kind]).Document()
    document._part = part
    zc.encode([document, document])
    (warning,) = caplog.messages
    assert warning.startswith("Document._part is left out")


@pytest.mark.parametrize("kind", DOCUMENTS)
def test_a_part_that_cannot_be_decoded_warns_once(
    release: Releases, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    sender = release(PARTS + ORDER + DOCUMENTS[kind])
    document = sender.Document()
    document._part = sender.Deal.BUY
    encoded = zc.encode([document, document])
    release(DOCUMENTS[kind])
    zc.decode(encoded)
    (warning,) = caplog.messages
    assert warning.startswith("Document._part of a sent or saved value cannot be decoded")


def test_a_lock_that_the_class_makes_again_is_no_loss(release: Releases, caplog: pytest.LogCaptureFixture) -> None:
    source = DOCUMENTS["attribute"] + "\n    def __post_init__(self):\n        self.lock = threading.Lock()"
    received: Any = zc.decode(zc.encode(release(source).Document()))
    assert not received.lock.locked()
    assert not caplog.messages
