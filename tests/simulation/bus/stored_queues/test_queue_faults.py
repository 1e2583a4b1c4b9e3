"""Under random faults, stored queues keep their promises. See queue_faults.py."""

import pytest

from tests.simulation.bus.stored_queues.queue_faults import LONG_KEEP_S, run_seed
from tests.simulation.planted_bugs import search_from
from zmqcluster.bus.stored_queues import enqueue, member
from zmqcluster.bus.stored_queues.leases import LeaseWatch
from zmqcluster.bus.stored_queues.wakeups import Wakeups
from zmqcluster.errors import EnqueueError
from zmqcluster.stores.queues import retention, turns
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.testing.virtual_loop import CELL

pytestmark = pytest.mark.usefixtures("quiet")

CURRENT_LEASE = "SELECT holder, token FROM zmqcluster_tasks WHERE queue = :queue AND number = :number"


@pytest.mark.seeds(range(20))
def test_faults_then_each_message_was_handled(seeds):
    for seed in seeds:
        run_seed(seed)


def skips_a_late_commit(batch, *arguments, append=MessageBatch.run_on_sqlite):
    """As if the queues had a position, which has passed these messages."""
    is_late = CELL.get() is None
    if is_late and all(each.keep_ms == LONG_KEEP_S * 1000 for each in batch.messages):
        batch = batch._replace(queues=dict.fromkeys(batch.queues, ()))
    return append(batch, *arguments)


async def releases_the_lease_of_a_successor(database, turn):
    for index, outcome in enumerate(turn.outcomes):
        if outcome.state == "paused" and outcome.lease.is_suspect == 0 and outcome.last_beat is None:
            values = {"queue": turn.queue, "number": outcome.lease.number}
            [rows] = await database.read((f"{CURRENT_LEASE} AND is_suspect = 1", values))
            for holder, token in rows:
                turn.outcomes[index] = outcome._replace(lease=outcome.lease._replace(holder=holder, token=token))
    return await turns.run_turn(database, turn)


class CountsOutages(LeaseWatch):
    def on_failure(self):
        pass

    def on_poll(self, beats, now_s):
        self._polled_s = now_s
        return super().on_poll(beats, now_s)


def denies_each_commit(message_id, _, cause):
    return EnqueueError(message_id, False, cause)


BUGS = {
    "skipped late commit": (MessageBatch, "run_on_sqlite", skips_a_late_commit, "^lost", 5),
    "stale release": (member, "run_turn", releases_the_lease_of_a_successor, "lost its lease", 26),
    "early deletion": (retention, "DELETE", "DELETE FROM zmqcluster_messages WHERE number = ANY(:numbers)", "early", 1),
    "outage ends leases": (member, "LeaseWatch", CountsOutages, "lost its lease|runs twice", 57),
    "no wake-ups": (Wakeups, "wake", lambda *_: None, "waits beside a free member", 3),
    "no order": (turns, "TAKE_IN_ORDER", turns.TAKE, "out of order", 1),
    "false certainty": (enqueue, "EnqueueError", denies_each_commit, "stored after all", 1),
}


@pytest.mark.always
@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_found(name, monkeypatch):
    owner, attribute, bug, problem, seed = BUGS[name]
    monkeypatch.setattr(owner, attribute, bug)
    with pytest.raises(AssertionError, match=problem):
        for each in search_from(seed):
            run_seed(each)
