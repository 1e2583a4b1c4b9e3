"""The end of a publisher among Buses that connect on need: who is told, and who finds out without being told."""

import pytest

from tests.simulation.bus import test_connect_on_need
from zmqcluster.network.protocol.failure_detector.watch_list import INSPECTION_MS
from zmqcluster.runtime.broadcasts.protocol.ledger import RETURN_S, Ledger
from zmqcluster.runtime.connections.peers import ENDED_MS

pytestmark = pytest.mark.usefixtures("quiet")

host = test_connect_on_need.host
GIVEN_UP_MS = INSPECTION_MS + 2 * RETURN_S * 1000


@pytest.mark.parametrize(("age_s", "expected"), [(0.1, set()), (15, {"b", "c"})], ids=["script", "program"])
def test_end_of_a_short_script_is_not_passed_on(host, monkeypatch, age_s, expected):
    told = set()
    on_departed = Ledger.on_departed

    def note_and_handle(ledger, notice, now_s):
        told.add(ledger._name[0])
        return on_departed(ledger, notice, now_s)

    monkeypatch.setattr(Ledger, "on_departed", note_and_handle)
    with host(age_s=age_s) as world:
        reader = world.subscribe()
        world.subscribe("other", name="c")
        world.publish(0, topic="other", name="b")
        world.publish(1)
        world.cluster.run_ms(50)
        world.cluster.stop("a")
        assert reader.read(1) == [1]
        assert told == expected


@pytest.mark.parametrize("options", [{}, {"queue": "q"}])
@pytest.mark.parametrize("awake_ms", [0, 500, 5_000])
@pytest.mark.parametrize("end", ["stop", "crash"])
def test_subscriber_that_has_given_a_publisher_up_gets_a_gap_for_its_last_message(host, end, awake_ms, options):
    with host("ab") as world:
        reader = world.subscribe(**options)
        world.publish(1)
        assert reader.read() == [1]
        world.cluster.stall("a")
        world.cluster.run_ms(GIVEN_UP_MS)
        assert reader.read() == ["unreachable"]
        world.cluster.stall("b")
        world.cluster.resume("a")
        world.cluster.run_ms(awake_ms)
        world.publish(2)
        world.cluster.run_ms(100)
        getattr(world.cluster, end)("a")
        world.cluster.resume("b")
        world.cluster.run_ms(GIVEN_UP_MS)
        assert set(reader.read()) & {"unreachable", "crashed"}


def test_publisher_that_returns_before_its_end_leaves_no_second_gap(host):
    with host("ab") as world:
        reader = world.subscribe()
        world.publish(1)
        assert reader.read() == [1]
        world.cluster.stall("a")
        world.cluster.run_ms(GIVEN_UP_MS)
        world.cluster.resume("a")
        world.cluster.run_ms(GIVEN_UP_MS)
        world.cluster.stop("a")
        assert reader.read(3) == ["unreachable"]


@pytest.mark.parametrize(("end", "is_forgotten"), [("stop", True), ("crash", True), ("stall", False)])
def test_record_of_a_program_is_removed_a_minute_after_its_end(host, end, is_forgotten):
    with host("ab") as world:
        reader = world.subscribe()
        world.publish(1)
        assert reader.read() == [1]
        publisher = world.cluster.full_name("a")
        getattr(world.cluster, end)("a")
        world.cluster.run_ms(ENDED_MS - 5_000)
        assert publisher in world.cluster.node("b").nodes("known")
        world.cluster.run_ms(ENDED_MS)
        assert (publisher not in world.cluster.node("b").nodes("known")) == is_forgotten
