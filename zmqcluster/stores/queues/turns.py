"""A *turn* is one transaction of a member: it saves the outcomes of its tries, and takes further tasks.

Every few seconds a turn is also a *poll*. That renews the member's leases by raising their *beat*, reads the beats of
the other members, and returns the tasks that it holds without running them, as after a lost answer.

Invariant: a turn may be committed however late, and an outcome more than once. Each change names its lease.
"""

from __future__ import annotations

from typing import NamedTuple

from zmqcluster.stores.queues.database import JOIN_MESSAGE, LOCK, Query, QueueDatabase, Rows
from zmqcluster.stores.queues.records import HANDLED, WAITING, TakenMessage, TaskLease, TaskOutcome
from zmqcluster.stores.queues.retention import EXAMINE_AGAIN, HAS_DUE

__all__ = ["MemberTurn", "NextPaused", "PollResult", "TurnResult", "leases_of", "run_turn"]

ANY_BEAT = 2**62
PAUSE_MS_MAX = 3_600_000  # a longer one shows that the database's clock was set back

OF_LEASE = "+number = :number AND +queue = :queue AND holder = :holder AND token = :token"
OF_HOLDER = "queue = :queue AND state = 'running' AND holder = :holder"
IS_READY = "id = :queue AND backfilled >= backfill_end"
LEASE = "t.number, holder, token, failed_count, is_suspect, id"
WITH_MESSAGES = f"zmqcluster_tasks t {JOIN_MESSAGE}"

FINISH = f"DELETE FROM zmqcluster_tasks WHERE {OF_LEASE}"
FAIL = f"""
UPDATE zmqcluster_tasks SET state = :state, failed_count = failed_count + 1, is_suspect = :is_suspect, error = :error,
    due_ms = CASE WHEN :pause_ms > 0 THEN :now_ms + :pause_ms ELSE 0 END
WHERE {OF_LEASE} AND state NOT IN ('paused', 'failed') AND beat <= :last_beat
"""
RELEASE = f"""
UPDATE zmqcluster_tasks SET state = 'paused', due_ms = 0, beat = :turn
WHERE {OF_HOLDER} AND token < :turn AND NOT (number = ANY(:running))
"""
RENEW = f"UPDATE zmqcluster_tasks SET beat = :turn WHERE {OF_HOLDER} AND beat < :turn"
# Another member has ended these leases, but nobody has taken their tasks yet.
RESUME = """
UPDATE zmqcluster_tasks SET state = 'running', due_ms = token, beat = :turn
WHERE +number = ANY(:running) AND +queue = :queue AND holder = :holder AND beat < :turn AND is_suspect = 1
    AND state NOT IN ('running', 'failed')
"""
END_LONG_PAUSES = f"""
UPDATE zmqcluster_tasks SET due_ms = 0 WHERE queue = :queue AND state = 'paused' AND due_ms > :now_ms + {PAUSE_MS_MAX}
"""
# The token is also the ``due_ms`` of a running task, so that TAKEN reads few others of the index.
TAKE = f"""
UPDATE zmqcluster_tasks SET state = 'running', due_ms = :turn, holder = :holder, token = :turn, beat = :turn
WHERE +queue = :queue AND +number = ANY(ARRAY(
    SELECT number FROM zmqcluster_tasks
    WHERE queue = :queue AND state = :state AND (due_ms, number) > (0, :after)
        AND due_ms <= :now_ms AND is_suspect <= :is_alone
    ORDER BY due_ms, number LIMIT :count FOR NO KEY UPDATE SKIP LOCKED
)) AND EXISTS (SELECT 1 FROM zmqcluster_queues WHERE {IS_READY} AND is_ordered = :is_ordered)
"""
TAKE_IN_ORDER = f"""{TAKE} AND NOT EXISTS (
    SELECT 1 FROM zmqcluster_tasks WHERE queue = :queue AND state < 'waiting' AND state <> :state
)"""
TAKEN = f"""
SELECT {LEASE}, topic, publisher, time_ms, headers, value FROM {WITH_MESSAGES} WHERE {OF_HOLDER} AND due_ms = :turn
"""
NEXT_PAUSED = """
SELECT due_ms - :now_ms, is_suspect FROM zmqcluster_tasks
WHERE queue = :queue AND state = 'paused' AND is_suspect <= :sees_suspects ORDER BY due_ms, number LIMIT 1
"""
BEATS = """
SELECT holder, max(beat) FROM zmqcluster_tasks
WHERE queue = :queue AND state = 'running' AND holder <> :holder GROUP BY holder
"""
ORDERING = f"SELECT is_ordered FROM zmqcluster_queues WHERE {IS_READY}"
LEASES = f"SELECT {LEASE} FROM {WITH_MESSAGES} WHERE {OF_HOLDER} AND beat <= :last_beat"


class MemberTurn(NamedTuple):
    """What a member asks of the store.

    Attributes:
        number: it rises with each turn of that member.
        wanted_count, wanted_state: it takes up to so many tasks, which are WAITING or PAUSED.
        is_alone: nothing else runs in the member, so it may take a suspect.
        reads_paused: it asks when the next paused task is due. Suspects count only if it ``sees_suspects``.
        running: the numbers of the messages that it runs. None unless this is a poll.
        after: it takes only messages with a higher number.
    """

    queue: int
    holder: str
    number: int
    is_ordered: bool
    outcomes: list[TaskOutcome]
    wanted_count: int
    wanted_state: str = WAITING
    is_alone: bool = True
    reads_paused: bool = False
    running: list[int] | None = None
    after: int = 0
    sees_suspects: bool = True


class NextPaused(NamedTuple):
    due_in_ms: int
    is_suspect: int


class PollResult(NamedTuple):
    beats: dict[str, int]  # of the other holders
    is_ordered: bool | None  # None if the queue is gone, or its backfill has not ended
    has_expired_messages: bool


class TurnResult(NamedTuple):
    taken: list[TakenMessage]
    next_paused: NextPaused | None
    poll: PollResult | None


async def run_turn(database: QueueDatabase, turn: MemberTurn) -> TurnResult:
    queries = _queries_of(turn)
    answers = await database.write(*queries)
    return _result_of({text: rows for (text, _), rows in zip(queries, answers, strict=True)})


def _queries_of(turn: MemberTurn) -> list[Query]:
    member = {"queue": turn.queue, "holder": turn.holder, "turn": turn.number}
    queries: list[Query] = [(LOCK, {"key": turn.queue})] if turn.is_ordered else []
    for outcome in sorted(turn.outcomes, key=lambda each: each.lease.number):  # one order of locks avoids deadlocks
        queries += _queries_of_outcome(turn.queue, outcome)
    if turn.running is not None:
        queries += [(text, member | {"running": turn.running}) for text in (RELEASE, RESUME)]
        queries += [(text, member) for text in (RENEW, END_LONG_PAUSES, BEATS, ORDERING, HAS_DUE)]
    if turn.wanted_count:
        wanted = {
            "count": turn.wanted_count,
            "state": turn.wanted_state,
            "after": turn.after,
            "is_alone": turn.is_alone,
            "is_ordered": turn.is_ordered,
        }
        queries += [(TAKE_IN_ORDER if turn.is_ordered else TAKE, member | wanted), (TAKEN, member)]
    if turn.reads_paused:
        queries.append((NEXT_PAUSED, member | {"sees_suspects": turn.sees_suspects}))
    return queries


def _queries_of_outcome(queue: int, outcome: TaskOutcome) -> list[Query]:
    lease = outcome.lease
    task = {"queue": queue, "number": lease.number, "holder": lease.holder, "token": lease.token}
    if outcome.state == HANDLED:
        return [(FINISH, task), (EXAMINE_AGAIN, task)]
    failure = {
        "state": outcome.state,
        "pause_ms": outcome.pause_ms,
        "error": outcome.error,
        "is_suspect": outcome.last_beat is not None,
        "last_beat": ANY_BEAT if outcome.last_beat is None else outcome.last_beat,
    }
    return [(FAIL, task | failure)]


def _result_of(rows: dict[str, Rows]) -> TurnResult:
    width = len(TaskLease._fields)
    taken = [TakenMessage(TaskLease(*row[:width]), *row[width:]) for row in sorted(rows.get(TAKEN, ()))]
    next_paused = NextPaused(*rows[NEXT_PAUSED][0]) if rows.get(NEXT_PAUSED) else None
    if BEATS not in rows:
        return TurnResult(taken, next_paused, None)
    is_ordered = bool(rows[ORDERING][0][0]) if rows[ORDERING] else None
    return TurnResult(taken, next_paused, PollResult(dict(rows[BEATS]), is_ordered, bool(rows[HAS_DUE])))


async def leases_of(database: QueueDatabase, queue: int, holder: str, last_beat: int) -> list[TaskLease]:
    """Return the leases that another member has not renewed since ``last_beat``."""
    [rows] = await database.read((LEASES, {"queue": queue, "holder": holder, "last_beat": last_beat}))
    return [TaskLease(*row) for row in rows]
