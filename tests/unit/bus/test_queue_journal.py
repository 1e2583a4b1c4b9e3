"""Each check of the campaign of stored queues in real processes finds its fault."""

from functools import partial

import pytest

from tests.support.bus import queue_journal
from tests.support.bus.queue_journal import ORDERED, QueueEvent


def enqueue(name, outcome="confirmed"):
    return [QueueEvent("a", "enqueuing", name), QueueEvent("a", outcome, name)]


def run(name, queue=ORDERED, tries=1):
    return [QueueEvent("a", kind, name, queue, tries) for kind in ("began", "returned")]


FAULTS = {
    "has lost": (queue_journal.check_nothing_is_lost, enqueue("1") + run("1")),
    "not to be stored": (queue_journal.check_nothing_is_lost, enqueue("1", "refused") + run("1") + run("1", "workers")),
    "was cancelled": (
        partial(queue_journal.check_cancelled_never_run, victims=[]),
        [QueueEvent("a", "cancelled", "1", "workers"), *run("1", "workers")],
    ),
    "has passed": (queue_journal.check_order, enqueue("1") + enqueue("2") + run("2") + run("1")),
    "has repeated": (partial(queue_journal.check_repeats, victims=["b"]), run("1") + run("1")),
    "lost a try": (partial(queue_journal.check_repeats, victims=[]), run("1", tries=2)),
    "runs beside": (partial(queue_journal.check_one_at_a_time, victims=["b"]), run("1")[:1] + run("2")),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_check_finds_its_fault(fault):
    check, events = FAULTS[fault]
    with pytest.raises(AssertionError, match=fault):
        check(events)
