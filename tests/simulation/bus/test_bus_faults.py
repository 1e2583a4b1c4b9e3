"""Under random faults, each option of a Bus keeps its promises. See bus_faults.py."""

from collections.abc import Iterable, Sequence
from math import inf

import pytest

from tests.simulation.bus.broadcast_faults import run_seed
from tests.simulation.bus.bus_faults import BusCampaign, QuietCampaign, run_seeds, with_features
from tests.simulation.planted_bugs import search_from
from zmqcluster.bus.subscriptions.queue_receiver import QueueReceiver
from zmqcluster.bus.subscriptions.topic_receiver import TopicReceiver
from zmqcluster.network.protocol.failure_detector.watch_list import QuietPeers
from zmqcluster.runtime.broadcasts import publishing
from zmqcluster.runtime.broadcasts.addressing import Addressing
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import FirstBroadcasts
from zmqcluster.runtime.broadcasts.replay.protocol import selection
from zmqcluster.runtime.broadcasts.replay.protocol.hole import Hole
from zmqcluster.runtime.broadcasts.replay.recovery import Recovery

pytestmark = pytest.mark.usefixtures("quiet")


def test_faults_then_each_option_has_kept_its_promises(seeds: Sequence[int]) -> None:
    run_seeds(seeds)


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    run_seeds(soak_seeds)


class ForgetsQueues(FirstBroadcasts):
    def claim(self, *arguments, **options):
        self._histories.assigned_queues.clear()
        return super().claim(*arguments, **options)


def releases_what_was_replayed(hole, release=Hole.release):
    """A message that is both live and replayed arrives twice."""
    number = hole.number
    hole.number = 0
    items = release(hole)
    hole.number = max(hole.number, number)
    return items


def lets_live_messages_pass(recovery, subscriber, item, hold=Recovery.hold):
    until_number = recovery.holes[subscriber].until_number
    if until_number is not None and getattr(item, "number", 0) > until_number:
        subscriber.pass_on(item)
    else:
        hold(recovery, subscriber, item)


def omits_evicted(evicted, *arguments, items=selection._items):
    return items([], *arguments)


def ignores_replay_s(hole, position, now_s, window, locate=Hole.locate):
    locate(hole, position, now_s, window._replace(replay_s=inf))


def gives_up_at_once(hole, position, now_s, window, locate=Hole.locate):
    locate(hole, position, now_s, window._replace(replay_s=0))


def forgets_a_first_session(recovery, opening, add_holes=Recovery._add_first_holes):
    """The grace period of a start."""
    add_holes(recovery, opening)
    for subscriber in [each for each, hole in recovery.holes.items() if hole.is_new and not each.past_s]:
        recovery.remove(subscriber)


@pytest.mark.parametrize(
    ("owner", "method", "bug", "problem", "seed"),
    [
        (Hole, "release", releases_what_was_replayed, "repeated", 1),
        (Recovery, "hold", lets_live_messages_pass, "out of order", 0),
        (selection, "_items", omits_evicted, "silent gap", 0),
        (Hole, "locate", ignores_replay_s, "too old", 4),
        (Hole, "locate", gives_up_at_once, "needless loss", 1),
        (Recovery, "_add_first_holes", forgets_a_first_session, "silent gap", 4),
        (Addressing, "hand_over", lambda *_: True, "silent loss", 2),
        (publishing, "FirstBroadcasts", ForgetsQueues, "handled twice", 0),
        (QueueReceiver, "_tell_publishers", lambda *_: None, "false alarm", 3),
        (QueueReceiver, "report_gap", lambda *_: None, "silent loss", 0),
        (TopicReceiver, "on_gap_read", lambda *_: None, "not current", 1),
        (TopicReceiver, "_is_due", lambda *_: True, "repeated|stale", 0),
        (Link, "send_due", lambda *_: None, "not current", 2),
    ],
)
@pytest.mark.always
def test_planted_bug_is_found(owner, method, bug, problem, seed, monkeypatch):
    monkeypatch.setattr(owner, method, bug)
    with pytest.raises(AssertionError, match=problem):
        for each in search_from(seed):
            run_seed(each, kind=with_features(BusCampaign))


@pytest.mark.always
def test_planted_bug_that_takes_a_rest_for_silence_is_found(monkeypatch):
    def inspect(peers, now_ms):
        for peer in [peer for peer, due_ms in peers.members.items() if due_ms <= now_ms]:
            peers.watch(peer, now_ms)
            peers._detector.presume_silent(peer, now_ms - 20_000)

    monkeypatch.setattr(QuietPeers, "_inspect_due", inspect)
    with pytest.raises(AssertionError, match=r"(lost|warning) in a rest"):
        run_seed(5, kind=with_features(QuietCampaign))
