"""Under random faults, each option of a Bus keeps its promises. See bus_faults.py."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import pytest

from tests.simulation.bus.bus_faults import run_seeds
from tests.simulation.durable.campaigns import every
from zmqcluster.bus.queue_member import QueueReceiver
from zmqcluster.bus.topic_receiver import TopicReceiver
from zmqcluster.runtime.broadcasts import publishing
from zmqcluster.runtime.broadcasts.addressing import Addressing
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import FirstBroadcasts

SEEDS_PER_BUG = 40  # at most
SEEDS_STEP = 20  # a run takes about a second

pytestmark = pytest.mark.usefixtures("quiet")


def test_faults_then_each_option_has_kept_its_promises(seeds: Sequence[int]) -> None:
    run_seeds(every(SEEDS_STEP, seeds))


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    run_seeds(soak_seeds)


class ForgetsQueues(FirstBroadcasts):
    def claim(self, *arguments, **options):
        self._histories.assigned_queues.clear()
        return super().claim(*arguments, **options)


@pytest.mark.parametrize(
    ("owner", "method", "bug", "problem"),
    [
        (Addressing, "hand_over", lambda *_: True, "silent loss"),
        (publishing, "FirstBroadcasts", ForgetsQueues, "handled twice"),
        (QueueReceiver, "_tell_publishers", lambda *_: None, "false alarm"),
        (QueueReceiver, "report_gap", lambda *_: None, "silent loss"),
        (TopicReceiver, "on_gap_read", lambda *_: None, "not current"),
        (TopicReceiver, "_is_due", lambda *_: True, "repeated|stale"),
        (Link, "send_due", lambda *_: None, "not current"),
    ],
)
def test_planted_bug_is_found_by_one_of_a_few_seeds(owner, method, bug, problem, monkeypatch):
    monkeypatch.setattr(owner, method, bug)
    with pytest.raises(AssertionError, match=problem):
        run_seeds(range(SEEDS_PER_BUG))
