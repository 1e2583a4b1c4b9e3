"""``Totals`` behaves as a ``defaultdict(int)``, although the core counts a row of broadcasts outside of its dict."""

from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

from tests.support.native.broadcast_ends import RecordingSource
from tests.support.native.scheduler_network import SchedulerNetwork
from zmqcluster.core import Totals, encode


class Counting:
    def __init__(self, network: SchedulerNetwork) -> None:
        self._network = network
        self.totals = RecordingSource(network.connection("a", "b")).totals

    def receive(self, *scopes: str) -> None:
        for scope in scopes:
            self._network.connection("b", "a").send_broadcast(encode((scope, "t", None)) + encode(1))
        self._network.run()


@pytest.fixture
def counting() -> Iterator[Counting]:
    with closing(SchedulerNetwork("a", "b")) as network:
        network.connect("a", "b")
        yield Counting(network)


def test_a_missing_scope_is_added_when_it_is_read() -> None:
    totals = Totals()
    assert "plant" not in totals
    assert totals["plant"] == 0
    assert list(totals) == ["plant"]


def test_scopes_may_be_added_during_an_iteration() -> None:
    totals = Totals()
    totals["plant"] = 1
    for scope in totals:
        totals[scope + "2"] = 2
    assert list(totals) == ["plant", "plant2"]


@pytest.mark.parametrize(
    ("read", "expected"),
    [
        (lambda totals: totals["plant"], 2),
        (lambda totals: totals.setdefault("plant", 9), 2),
        (lambda totals: "plant" in totals, True),
        (list, ["plant"]),
        (len, 1),
    ],
)
def test_each_reading_includes_the_row(counting: Counting, read: Callable[[Totals], object], expected: object) -> None:
    counting.receive("plant", "plant")
    assert read(counting.totals) == expected


def test_alternating_scopes_are_counted_apart(counting: Counting) -> None:
    counting.receive("plant", "plant", "lab", "plant", "lab")
    assert (counting.totals["plant"], counting.totals["lab"]) == (3, 2)


def test_an_assignment_replaces_the_row_and_counting_goes_on(counting: Counting) -> None:
    counting.receive("plant", "plant")
    counting.totals["plant"] = 10
    counting.receive("plant")
    assert counting.totals["plant"] == 11
