"""Under random faults, stored queues keep their promises. See queue_faults.py."""

import pytest

from tests.simulation.bus.stored_queues.queue_faults import LONG_KEEP_S, run_seed
from tests.simulation.planted_bugs import search_from
from zmqcluster.bus.stored_queues import chunk, message_ids, reclaiming
from zmqcluster.bus.stored_queues.leases import LeaseWatch
from zmqcluster.bus.stored_queues.wakeups import Wakeups
from zmqcluster.errors import EnqueueError
from zmqcluster.stores.queues import exchange_sqlite, repairs, retention
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.testing.virtual_loop import CELL

pytestmark = pytest.mark.usefixtures("quiet")

ENDS_ANY_LEASE = exchange_sqlite.END_ATTEMPT.replace("AND holder = :holder AND token = :token", "")
IGNORES_DUE_TIMES = exchange_sqlite.NEXT_TASKS.replace("due_ms <= ?", "? IS NOT NULL")
DELETES_WITH_TASKS = "DELETE FROM zmqcluster_messages WHERE number IN (SELECT value FROM json_each(:numbers))"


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


class CountsOutages(LeaseWatch):
    def on_failure(self):
        pass

    def on_heartbeats(self, heartbeats, now_s):
        self._observed_s = now_s
        return super().on_heartbeats(heartbeats, now_s)


async def claims_every_cancel(*arguments, cancel=repairs.cancel, **options):
    """As if it had not noticed that a fetch has won the race."""
    return max(1, await cancel(*arguments, **options))


def denies_each_commit(message_id, _, cause):
    return EnqueueError(message_id, False, cause)


BUGS = {
    "skipped late commit": (MessageBatch, "run_on_sqlite", skips_a_late_commit, "^lost", 38),
    "stale failure": (exchange_sqlite, "END_ATTEMPT", ENDS_ANY_LEASE, "lost its lease", 28),
    "early deletion": (retention, "DELETE", DELETES_WITH_TASKS, "early", 1),
    "outage ends leases": (reclaiming, "LeaseWatch", CountsOutages, "lost its lease|runs twice", 142),
    "no wake-ups": (Wakeups, "wake", lambda *_: None, "waits beside a free member", 3),
    "no order": (exchange_sqlite, "BLOCKING_TASK", "SELECT ?, ? WHERE 0", "out of order", 1),
    "early delivery": (exchange_sqlite, "NEXT_TASKS", IGNORES_DUE_TIMES, "^early", 1),
    "false cancel": (repairs, "cancel", claims_every_cancel, "^not removed", 1),
    "false certainty": (chunk, "EnqueueError", denies_each_commit, "stored after all", 2),
    "no comparison": (message_ids, "has_equal_value", lambda *_: True, "^dropped silently", 1),
    "refused duplicate": (message_ids, "has_equal_value", lambda *_: False, "^an equal message", 1),
}


@pytest.mark.always
@pytest.mark.parametrize("name", BUGS)
def test_planted_bug_is_found(name, monkeypatch):
    owner, attribute, bug, problem, seed = BUGS[name]
    monkeypatch.setattr(owner, attribute, bug)
    with pytest.raises(AssertionError, match=problem):
        for each in search_from(seed):
            run_seed(each)
