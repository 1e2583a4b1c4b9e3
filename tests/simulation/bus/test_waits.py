"""A request without a server, and a publisher with a full link, wait for an event and not for a timer."""

import asyncio
from unittest.mock import patch

import pytest

import zmqcluster as zc
from tests.support.bus.bus_world import pair as pair
from tests.support.bus.bus_world import world as world
from zmqcluster.bus.services.caller import ServiceCaller
from zmqcluster.runtime.broadcasts import publishing
from zmqcluster.runtime.broadcasts.protocol.pacing import CALM_MS, REVIEW_MS, STALL_MS, Pacing
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.tools.monitoring.traffic.node_counts import node_traffic

BURST = [bytes(2_000_000)] * 20  # more than a link holds


def spy(cls, name):
    return patch.object(cls, name, autospec=True, side_effect=getattr(cls, name))


def test_request_looks_for_a_missing_server_only_when_one_appears(pair):
    replies = []

    async def ask():
        replies.append(await pair.buses["a"].request("sleep", 0, "reply", timeout_s=None))

    pair.cluster.spawn("a", ask)
    pair.cluster.run_ms(100)
    with spy(ServiceCaller, "look_up") as look_up:
        pair.cluster.run_ms(5_000)
    assert look_up.call_count == 0
    report = pair.cluster.run_on("a", lambda: node_traffic(zc.node()))
    assert [each.idle_s for scope in report.scopes for each in scope.requested] == [0]
    pair.run("b", pair.buses["b"].serve, "sleep", asyncio.sleep)
    pair.cluster.run_ms(100)
    assert replies == ["reply"]


def test_watcher_ends_with_the_last_request(pair):
    with pytest.raises(zc.NoMember):
        pair.run("a", pair.buses["a"].request, "nobody", timeout_s=1)
    pair.cluster.run_ms(1)
    assert not pair.cluster.at("a", pair.buses["a"]._lifetime.running).endpoint.services.caller._watchers


def test_progress_of_a_full_link_wakes_its_publisher_without_a_review(pair, monkeypatch):
    monkeypatch.setattr(publishing, "REVIEW_MS", 600_000)
    reader = pair.subscribe()
    with spy(Publishing, "call_when_room") as call_when_room:
        pair.publish(*BURST, wait=False)
    assert call_when_room.called
    assert reader.read() == BURST


def test_stalled_link_is_tried_again_only_at_its_reviews(pair):
    pair.subscribe()
    pair.cluster.block("b")
    with spy(Publishing, "call_when_room") as call_when_room:
        pair.publish(*BURST, wait=False)
    assert 1 < call_when_room.call_count < 2 * STALL_MS / REVIEW_MS


@pytest.mark.parametrize("second_burst_ms", [None, CALM_MS // 2])
def test_link_that_has_caught_up_is_reviewed_only_once_more(pair, second_burst_ms):
    def fall_behind():
        pair.cluster.block("b")
        pair.publish(*BURST[:3], every_ms=REVIEW_MS)
        pair.cluster.resume("b")
        pair.cluster.run_ms(500)

    pair.subscribe()
    fall_behind()
    if second_burst_ms is not None:
        pair.cluster.run_ms(second_burst_ms)
        fall_behind()
    with spy(Pacing, "review") as review:
        pair.cluster.run_ms(CALM_MS - 1_000)
        assert review.call_count == 0
        pair.cluster.run_ms(2_000)
    assert review.call_count == 1
    assert not review.call_args.args[0].is_watching
