"""Each store of stored queues agrees with a plain model after each step of a generated sequence.

Exchanges and appends also arrive late or twice, and ids are reused with other values.
An hour passes by moving the stored times back.
"""

import asyncio
import random
from collections import defaultdict
from dataclasses import astuple
from itertools import count

import pytest

from tests.reference.queue_model import Message, QueueModel
from tests.support.postgres_server import new_database
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.postgres.store import PostgresStore
from zmqcluster.stores.queues import progress, repairs
from zmqcluster.stores.queues.appending import MessageBatch
from zmqcluster.stores.queues.definitions import backfill_step, create_queue, read_scope
from zmqcluster.stores.queues.exchange import ExchangeTransaction, leases_of
from zmqcluster.stores.queues.records import (
    ACKNOWLEDGED,
    FAILED,
    PAUSED,
    RELEASED,
    Exchange,
    Fetch,
    Heartbeat,
    NewMessage,
    QueueDefinition,
    QueueLookahead,
    TaskOutcome,
)
from zmqcluster.stores.queues.retention import delete_step
from zmqcluster.stores.queues.store import QueueStore
from zmqcluster.stores.sqlite.store import SqliteStore

STEPS_COUNT = 200
HOUR_MS = 3_600_000
PAGE_COUNT = 3  # messages in one step of a backfill or a deletion: each value has one byte
SCOPES = ("s", "s", "s", "S")
TOPICS = ("t", "T", "é':now_ms")
IDS = ("NULL", "1", "01", "1.0", "{a,b}", '"\\', "%s $1", "a", "a ", "A", "🙂")
HOLDERS = ("x", "y")
MESSAGES = "SELECT number, scope, topic, id, value, time_ms FROM zmqcluster_messages ORDER BY number"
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
            self.exchange: 20,
            self.reclaim: 4,
            self.append: 5,
            self.repeat: 6,
            self.backfill: 6,
            self.create: 1,
            self.delete: 3,
            self.pass_hour: 2,
            self.inspect: 4,
            self.cancel: 2,
            self.drop: 2,
            self.retry: 2,
            self.purge: 0.5,
        }
        for step in self.chance.choices(list(weights), list(weights.values()), k=STEPS_COUNT):
            await step()
            await self.compare()

    async def compare(self):
        messages, tasks = await self.database.read((MESSAGES, {}), (TASKS, {}))
        model = self.model
        assert messages == [
            (number, each.scope, each.topic, each.id, each.value, each.time_ms)
            for number, each in model.messages.items()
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
        while await delete_step(self.database) is not None:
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
            NewMessage(
                choice(IDS), choice(TOPICS), choice((0, 0, 1, 3)) * HOUR_MS, "", self.chance.randbytes(1), delay_ms
            )
            for delay_ms in self.chance.choices((0, 0, 0, HOUR_MS), k=choice((1, 1, 5)))
        ]
        queues = {each.topic: [queue.id for queue in known.values() if each.topic in queue.topics] for each in messages}
        await self.send(self.commit_batch, MessageBatch(scope, "publisher", version, messages, queues), len(known))

    async def commit_batch(self, batch, known_count):
        appended = await self.database.run(batch)
        if known_count < sum(each.definition.scope == batch.scope for each in self.model.queues.values()):
            assert appended is None
            return
        [rows] = await self.database.read((MESSAGES, {}))
        stored = {
            (scope, topic, message_id): (number, time_ms) for number, scope, topic, message_id, _, time_ms in rows
        }
        expected = []
        for each in batch.messages:
            number, time_ms = stored[batch.scope, each.topic, each.id]
            due_h = self.model.now_h + each.delay_ms // HOUR_MS
            message = Message(batch.scope, each.topic, each.id, each.value, time_ms, due_h, each.keep_ms // HOUR_MS)
            if self.model.append(number, message):
                expected.append((each.id, each.topic))
        assert sorted(appended.new) == sorted(expected)
        dropped = {(each.id, each.topic) for each in batch.messages} - set(expected)
        assert appended.earlier == {(id, topic): self.model.earlier(batch.scope, topic, id) for id, topic in dropped}

    # --- the methods of ``bus.stored_queue``

    def any_id(self, queue):
        return self.chance.choice([self.chance.choice(IDS), *(self.model.messages[each].id for each in queue.tasks)])

    async def inspect(self):
        queue = self.any_queue()
        counts = self.model.counts(queue)
        assert await progress.exact_counts(self.database, queue.definition) == counts
        final = await progress.final_counts(self.database, queue.definition)
        assert final == (counts if self.model.is_finished(queue) else None)
        for each in (self.any_id(queue), self.chance.choice(IDS)):
            assert await progress.status_of(self.database, queue.definition, each) == self.model.status(queue, each)

    async def cancel(self):
        queue = self.any_queue()
        message_id = self.any_id(queue)
        tasks = self.model.tasks_with_id(queue, message_id)
        numbers = [number for number, task in tasks.items() if task.state != "running"]
        await self.check_removal(queue, numbers, repairs.cancel(self.database, queue.definition, message_id))

    async def purge(self):
        queue = self.any_queue()
        numbers = [number for number, task in queue.tasks.items() if task.state in ("waiting", "paused")]
        await self.check_removal(queue, numbers, repairs.purge(self.database, queue.definition))

    async def drop(self):
        async def dropped_count():
            return len(await repairs.drop_failed(self.database, queue.definition, list(queue.tasks)))

        queue = self.any_queue()
        numbers = [number for number, task in queue.tasks.items() if task.state == "failed"]
        await self.check_removal(queue, numbers, dropped_count())

    async def check_removal(self, queue, numbers, removal):
        assert await removal == len(numbers)
        [rows] = await self.database.read((MESSAGES, {}))
        self.model.remove(queue, numbers, {(scope, topic, id): number for number, scope, topic, id, *_ in rows})

    async def retry(self):
        queue = self.any_queue()
        message_id = self.any_id(queue)
        assert await repairs.retry(self.database, queue.definition, message_id) == self.model.retry(queue, message_id)

    # --- exchanges

    async def exchange(self):
        choice = self.chance.choice
        queue = self.any_queue()
        holder = choice(HOLDERS)
        recent = self.leases[queue.definition.id, holder][-4:]
        outcomes = [self.any_outcome(lease) for lease in recent if self.chance.random() < 0.3]
        is_ordered = queue.definition.is_ordered != (self.chance.random() < 0.05)
        after_number = choice((0, 0, max(queue.tasks, default=1) - 1))
        source = choice(("new", "new", "delayed", "retry", "retry"))
        fetch = Fetch(source, choice((1, 1, 1 if is_ordered else 3)), after_number, 0, choice((False, True)))
        numbers = [lease.number for lease in recent[-2:]]
        exchange = Exchange(
            queue.definition.id,
            holder,
            next(self.numbers),
            is_ordered,
            outcomes,
            choice((None, fetch, fetch, fetch)),
            choice((None, QueueLookahead(after_number, 0, choice((False, True))))),
            choice((None, None, None, Heartbeat([], []), Heartbeat(numbers[1:], numbers))),
        )
        await self.send(self.commit_exchange, exchange)

    def any_outcome(self, lease):
        ends = [(ACKNOWLEDGED, 0)] * 5 + [(PAUSED, 0), (PAUSED, HOUR_MS // 2), (FAILED, 0), (RELEASED, 0)]
        state, backoff_ms = self.chance.choice(ends)
        is_repeated = self.chance.random() < 0.3
        return TaskOutcome(lease, state, backoff_ms, self.chance.choice(IDS), is_repeated=is_repeated)

    async def reclaim(self):
        choice = self.chance.choice
        queue = self.any_queue()
        holder = choice(HOLDERS)
        beat = choice([task.beat for task in queue.tasks.values() if task.beat] or [0])
        leases = await leases_of(self.database, queue.definition.id, holder, beat)
        tasks = {each: queue.tasks[each.number] for each in self.model.leases(queue, holder)}
        assert leases == {each: task.error for each, task in tasks.items() if task.beat <= beat}
        seen_beat = beat - choice((0, 0, 1))  # as if the holder had renewed meanwhile
        outcomes = [TaskOutcome(lease, PAUSED, 0, "silent", choice((False, True)), seen_beat) for lease in leases]
        await self.send(self.commit_exchange, Exchange(queue.definition.id, holder, 0, False, outcomes))

    async def commit_exchange(self, exchange):
        """The due times of a real store move on by milliseconds, so the order of the retries is left to it."""
        exchange = exchange._replace(outcomes=[self.with_current_expiry(each) for each in exchange.outcomes])
        result = await self.store.unsynced.run(ExchangeTransaction(exchange))
        queue = self.model.queues[exchange.queue]
        late = [each._replace(is_repeated=True) for each in exchange.outcomes if each.lease in result.unsaved]
        for outcome in exchange.outcomes:
            if outcome.lease not in result.unsaved:
                self.model.save(queue, exchange.number, outcome)
        if exchange.heartbeat is not None:
            assert result.heartbeat.heartbeats == self.model.heartbeat(queue, exchange)
        if exchange.fetch is not None:
            self.check_fetch(queue, exchange, result)
        if exchange.lookahead is not None:
            now_ms, new_number, *due_ms, _ = result.outlook
            are_due = [each if each is None else each <= now_ms for each in due_ms]
            assert (new_number, *are_due) == self.model.outlook(queue, exchange.lookahead)
        if late:
            assert all(each.state == ACKNOWLEDGED for each in late)
            request = Exchange(exchange.queue, exchange.holder, exchange.number, exchange.is_ordered, late)
            assert not (await self.store.unsynced.run(ExchangeTransaction(request))).unsaved
            for outcome in late:
                self.model.save(queue, exchange.number, outcome)

    def with_current_expiry(self, outcome):
        """``pass_hour`` moves the stored expiry, which otherwise never changes."""
        if (message := self.model.messages.get(outcome.lease.number)) is None:
            return outcome
        return outcome._replace(lease=outcome.lease._replace(expires_ms=message.time_ms + message.keep_h * HOUR_MS))

    def check_fetch(self, queue, exchange, result):
        available = self.model.available(queue, exchange)
        numbers = [each.lease.number for each in result.fetched]
        assert len(numbers) == min(len(available), exchange.fetch.count_max)
        assert result.is_full == (len(numbers) == exchange.fetch.count_max)
        assert set(numbers) <= set(available)
        assert exchange.fetch.source != "new" or numbers == available[: len(numbers)]
        expected = [(self.model.lease(queue, each, exchange), self.model.messages[each].value) for each in numbers]
        assert [(each.lease, each.value) for each in result.fetched] == expected
        self.leases[exchange.queue, exchange.holder] += [each.lease for each in result.fetched]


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
