"""Each store of stored queues agrees with a plain model after each step of a generated sequence.

Turns and appends also arrive late or twice. An hour passes by moving the stored times back.
"""

import asyncio
import random
from collections import defaultdict
from dataclasses import astuple
from itertools import count

import pytest

from tests.reference.queue_model import LATER, Message, QueueModel
from tests.support.postgres_server import new_database
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.postgres import PostgresStore
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.queues.definitions import backfill_step, create_queue, read_scope
from zmqcluster.stores.queues.records import FAILED, HANDLED, PAUSED, WAITING, NewMessage, QueueDefinition, TaskOutcome
from zmqcluster.stores.queues.retention import delete_step
from zmqcluster.stores.queues.store import QueueStore
from zmqcluster.stores.queues.turns import MemberTurn, leases_of, run_turn
from zmqcluster.stores.sqlite.store import SqliteStore

STEPS_COUNT = 200
HOUR_MS = 3_600_000
PAGE_COUNT = 3  # messages in one step of a backfill or a deletion: each value has one byte
SCOPES = ("s", "s", "s", "S")
TOPICS = ("t", "T", "é':now_ms")
IDS = ("NULL", "1", "01", "1.0", "{a,b}", '"\\', "%s $1", "a", "a ", "A", "🙂")
HOLDERS = ("x", "y")
MESSAGES = "SELECT number, scope, topic, id, value FROM zmqcluster_messages ORDER BY number"
TASKS = "SELECT queue, number, state, holder, token, beat, failed_count, is_suspect, error FROM zmqcluster_tasks"
PASS_HOUR = (
    f"UPDATE zmqcluster_messages SET time_ms = time_ms - {HOUR_MS}, expires_ms = expires_ms - {HOUR_MS}",
    f"UPDATE zmqcluster_queues SET since_ms = since_ms - {HOUR_MS}",
    "UPDATE zmqcluster_tasks SET due_ms = 1 WHERE due_ms > 0",
)


class Comparison:
    def __init__(self, store, seed):
        self.store = store
        self.database = store.synced
        self.model = QueueModel()
        self.chance = random.Random(seed)
        self.numbers = count(1)
        self.leases = defaultdict(list)  # by queue and holder, also the stale ones
        self.sent = []  # each request, with the method that commits it

    async def run(self):
        await self.database.write(*[(f"DELETE FROM zmqcluster_{each}", {}) for each in ("tasks", "messages", "queues")])
        await self.create()
        weights = {
            self.turn: 20,
            self.append: 5,
            self.repeat: 6,
            self.backfill: 6,
            self.create: 1,
            self.delete: 3,
            self.pass_hour: 2,
        }
        for step in self.chance.choices(list(weights), list(weights.values()), k=STEPS_COUNT):
            await step()
            await self.compare()

    async def compare(self):
        messages, tasks = await self.database.read((MESSAGES, {}), (TASKS, {}))
        model = self.model
        assert messages == [
            (number, each.scope, each.topic, each.id, each.value) for number, each in model.messages.items()
        ]
        assert set(tasks) == {
            (queue_id, number, *astuple(task)[:-1])
            for queue_id, queue in model.queues.items()
            for number, task in queue.tasks.items()
        }

    async def send(self, commit, *request):
        """Some arrive only by ``repeat``."""
        self.sent.append((commit, request))
        if self.chance.random() < 0.85:
            await commit(*request)

    async def repeat(self):
        if self.sent:
            commit, request = self.chance.choice(self.sent[-15:])
            await commit(*request)

    async def pass_hour(self):
        self.model.pass_hour()
        await self.database.write(*[(each, {}) for each in PASS_HOUR])

    async def delete(self):
        self.model.delete_expired()
        while await delete_step(self.database):
            pass

    # --- queues

    def any_queue(self):
        return self.chance.choice(list(self.model.queues.values()))

    async def create(self):
        choice = self.chance.choice
        topics = tuple(sorted(self.chance.sample(TOPICS, choice((1, 2)))))
        wanted = QueueDefinition(choice(SCOPES), choice("pqr"), topics, choice((False, False, True)))
        past_h = choice((0, 1, 1_000))
        stored = await create_queue(self.database, wanted, past_h * HOUR_MS + HOUR_MS // 2)
        assert stored == self.model.create(wanted, past_h)

    async def backfill(self):
        for queue in self.model.queues.values():
            has_run = await backfill_step(self.database, queue.definition, queue.definition.topics.__contains__)
            assert has_run == bool(queue.unread)
            self.model.backfill(queue, PAGE_COUNT)

    # --- messages

    async def append(self):
        choice = self.chance.choice
        scope = choice(SCOPES)
        version, known = await read_scope(self.database, scope)
        messages = [
            NewMessage(choice(IDS), choice(TOPICS), choice((0, 0, 1, 3)) * HOUR_MS, "", self.chance.randbytes(1))
            for _ in range(choice((1, 1, 5)))
        ]
        queues = {each.topic: [queue.id for queue in known.values() if each.topic in queue.topics] for each in messages}
        await self.send(self.commit_batch, MessageBatch(scope, "publisher", version, messages, queues), len(known))

    async def commit_batch(self, batch, known_count):
        appended = await self.database.run(batch)
        if known_count < sum(each.definition.scope == batch.scope for each in self.model.queues.values()):
            assert appended is None
            return
        [rows] = await self.database.read((MESSAGES, {}))
        numbers = {(scope, topic, message_id): number for number, scope, topic, message_id, _ in rows}
        expected = []
        for each in batch.messages:
            message = Message(batch.scope, each.topic, each.id, each.value, self.model.now_h, each.keep_ms // HOUR_MS)
            if self.model.append(numbers[batch.scope, each.topic, each.id], message):
                expected.append((each.id, each.topic))
        assert sorted(appended.new) == sorted(expected)

    # --- turns

    async def turn(self):
        choice = self.chance.choice
        queue = self.any_queue()
        holder, other = self.chance.sample(HOLDERS, 2)
        recent = self.leases[queue.definition.id, holder][-4:]
        outcomes = [self.any_outcome(lease) for lease in recent if self.chance.random() < 0.3]
        if self.chance.random() < 0.2:
            outcomes += await self.end_leases(queue, other)
        is_ordered = queue.definition.is_ordered != (self.chance.random() < 0.05)
        turn = MemberTurn(
            queue.definition.id,
            holder,
            next(self.numbers),
            is_ordered,
            outcomes,
            wanted_count=choice((0, 1, 1, 1 if is_ordered else 3)),
            wanted_state=choice((WAITING, PAUSED)),
            is_alone=choice((False, True)),
            reads_paused=choice((False, True)),
            running=choice((None, None, None, [], [lease.number for lease in recent[-2:]])),
        )
        await self.send(self.commit_turn, turn)

    def any_outcome(self, lease):
        state, pause_ms = self.chance.choice([(HANDLED, 0)] * 5 + [(PAUSED, 0), (PAUSED, HOUR_MS // 2), (FAILED, 0)])
        return TaskOutcome(lease, state, pause_ms, self.chance.choice(IDS))

    async def end_leases(self, queue, holder):
        beat = self.chance.choice([task.beat for task in queue.tasks.values() if task.beat] or [0])
        leases = sorted(await leases_of(self.database, queue.definition.id, holder, beat))
        assert leases == [each for each in self.model.leases(queue, holder) if queue.tasks[each.number].beat <= beat]
        seen_beat = beat - self.chance.choice((0, 0, 1))  # as if the holder had renewed meanwhile
        return [TaskOutcome(lease, PAUSED, 0, "silent", seen_beat) for lease in leases]

    async def commit_turn(self, turn):
        result = await run_turn(self.store.unsynced, turn)
        leases = self.model.turn(turn)
        known = self.leases[turn.queue, turn.holder]
        taken = [(each.lease, each.value) for each in result.taken if each.lease not in known]
        assert taken == [(each, self.model.messages[each.number].value) for each in leases if each not in known]
        known += [lease for lease, _ in taken]
        tasks = self.model.queues[turn.queue].tasks.values()
        if turn.reads_paused:
            is_later = min((task.due == LATER for task in tasks if task.state == PAUSED), default=None)
            assert (result.next_paused and result.next_paused.due_in_ms > 0) == is_later
        if turn.running is not None:
            others = [task for task in tasks if task.state == "running" and task.holder != turn.holder]
            assert result.poll.beats == dict(sorted((task.holder, task.beat) for task in others))


async def compare(store, seeds):
    queues = QueueStore(store)
    try:
        await queues.open()
        for seed in seeds:
            print("seed", seed)
            await Comparison(queues, seed).run()
    finally:
        await queues.close()


STORES = {
    "memory": lambda _: MemoryStore(),
    "sqlite": lambda folder: SqliteStore(folder / "queues.db"),
    "postgres": lambda _: PostgresStore(new_database()),
}


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(2), id="few", marks=pytest.mark.always),
        pytest.param(range(2, 40), id="many", marks=pytest.mark.soak),
    ],
)
@pytest.mark.parametrize("kind", STORES)
def test_store_agrees_with_the_model(kind, seeds, tmp_path, monkeypatch):
    monkeypatch.setattr("zmqcluster.stores.queues.database.STEP_BYTES_MAX", PAGE_COUNT)
    asyncio.run(compare(STORES[kind](tmp_path), seeds))
