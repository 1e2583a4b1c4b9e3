"""Campaign of stored queues: each node enqueues, and is a member of all queues. queue_checks.py has the checkers.

Some messages are delayed, enqueued in bulk, or fail for good. An operator on each node cancels, purges and retries.
Each node also enqueues used ids again, with equal or other values.
The seed draws the load, and one of three kinds of run:

    calm      graceful restarts, cuts of the Bus and wrong clocks: nothing runs twice, and no try is lost
    outages   also outages of the store, brief pauses, lost answers and late commits, with the same promise
    rough     also kills, pauses and cuts from the store beyond the lease, and a message that kills its program

    python -m tests.simulation.bus.stored_queues.queue_faults SEED          one seed, with its trace
    python -m tests.simulation.bus.stored_queues.queue_faults FIRST END     a range of seeds
"""

import asyncio
import random
from contextlib import suppress
from contextvars import Context
from functools import partial
from math import inf

import zmqcluster as zc
from tests.simulation.bus.stored_queues.queue_checks import AUDIT, LATE, SAVING_S, WORKERS, Call, QueueChecks, Removal
from tests.simulation.durable.campaigns import run_command
from tests.support.bus.bus_world import SCOPE
from tests.support.bus.queue_world import ObservedStore, QueueWorld
from zmqcluster.testing import Simulation

NODES = ("a", "b", "c")
KINDS = ("rough", "outages", "rough", "calm")
FAULTS_COUNT = 6
STEP_S = 0.5
SHORT_KEEP_S = 8
LONG_KEEP_S = 86_400
RECOVERY_S = 12  # after a fault, the nodes have met again and have polled
DRAIN_S_MAX = 900


class QueueCampaign:
    def __init__(self, cluster, seed):
        self.cluster = cluster
        self.store = cluster.store
        self.world = QueueWorld(cluster)
        self.checks = QueueChecks(self.world)
        self.now_s = cluster.loop.time
        self.chance = random.Random(f"queues {seed}")
        self.kind = KINDS[seed % len(KINDS)]
        self.publishers_count = self.chance.choice((1, 1, 2))  # on each node
        self.poison_number = self.chance.randrange(120) if self.kind == "rough" else None
        self.members = {}  # their concurrency, by node and queue
        self.has_load = True
        self.has_late_queue = asyncio.Event()
        self.disturbed_until_s = 2.0

    # --- the programs

    async def program(self, name):
        bus = zc.AsyncBus(SCOPE)
        with suppress(zc.UsageError):  # its node stops
            await self.join(bus, name, WORKERS, self.chance.choice((1, 3, 6)), retries=4, retry_on=ValueError)
            await self.join(bus, name, AUDIT, 1, ordered=True)
            for _ in range(self.publishers_count):
                zc.spawn_link(self.keep_enqueuing, bus, name)
            zc.spawn_link(self.keep_reusing, bus)
            zc.spawn_link(self.keep_operating, bus.stored_queue(WORKERS))
            await self.has_late_queue.wait()
            await self.join(bus, name, LATE, 2)
        await zc.forever()

    async def join(self, bus, name, queue, concurrency, **options):
        function = self.world.recorded(name, queue, partial(self.work, name, queue))
        while (name, queue) not in self.members:
            with suppress(zc.NoConnectionError):
                await bus.consume("t.*", function, queue=queue, concurrency=concurrency, **options)
                self.members[name, queue] = concurrency
        self.checks.created_s.setdefault(queue, self.now_s())

    async def work(self, name, queue, message):
        call = self.checks.calls[message.id]
        if call.is_poison and queue == WORKERS:
            self.cluster.loop.call_soon(self.kill, name, context=Context())
            await asyncio.Event().wait()
        await asyncio.sleep(call.work_s if queue == WORKERS else call.work_s / 20)
        if message.tries <= call.failures_count:
            raise ValueError("a planned failure")
        if call.is_invalid and not call.may_be_retried and queue == WORKERS:
            raise KeyError("a permanent failure")

    async def keep_enqueuing(self, bus, name):
        choice = self.chance.choice
        with suppress(zc.UsageError):  # its node stops
            while self.has_load:
                shared = {"keep_s": choice((SHORT_KEEP_S, LONG_KEEP_S)), "delay_s": choice((0, 0, 0, 0, 0.3, 6, 30))}
                await self.enqueue(bus, [self.new_call(name, **shared) for _ in range(choice((1, 1, 1, 1, 3)))])
                await asyncio.sleep(choice((0, 1, 10, 35)))

    def new_call(self, name, **shared):
        """Return the id of its message."""
        choice = self.chance.choice
        number = len(self.checks.calls)
        self.checks.calls[f"m{number}"] = Call(
            name,
            self.now_s(),
            **shared,
            work_s=choice((0, 0, 0, 0, 0.1, 0.1, 1, 1, 4, 35)),
            failures_count=choice((0, 0, 0, 1, 1, 2)),
            is_poison=number == self.poison_number,
            is_invalid=self.chance.random() < 0.08,
        )
        return f"m{number}"

    async def enqueue(self, bus, ids):
        """After an error, repeat the call if the messages are kept for long enough."""
        calls = [self.checks.calls[each] for each in ids]
        topic = f"t.{calls[0].node}"
        options = {"keep_s": calls[0].keep_s, "delay_s": calls[0].delay_s}
        errors = []
        is_confirmed = False
        while not is_confirmed and len(errors) < (3 if calls[0].keep_s == LONG_KEEP_S else 1):
            options["timeout_s"] = self.chance.choice((self.store.latency_s, 1, 5, 5))
            try:
                if len(ids) == 1:
                    await bus.enqueue(topic, ids[0], id=ids[0], **options)
                else:
                    await bus.enqueue_many(topic, ids, ids=ids, **options)
                is_confirmed = True
            except zc.EnqueueError as error:
                errors.append(error)
            except zc.KeyReused as error:  # an operator has removed what an unconfirmed commit had stored
                self.checks.on_reuse(dict(zip(ids, ids, strict=True)), error.ids)
                is_confirmed = True
        for call in calls:
            call.is_confirmed = is_confirmed
            call.may_be_stored = is_confirmed or any(each.may_be_stored for each in errors)
            call.ended_s = self.now_s()

    async def keep_reusing(self, bus):
        choice = self.chance.choice
        with suppress(zc.UsageError):  # its node stops
            while self.has_load:
                await asyncio.sleep(choice((2, 10, 30)))
                owner = choice(NODES)
                calls = self.checks.calls
                kept = [each for each in calls if calls[each].is_confirmed and calls[each].keep_s == LONG_KEEP_S]
                used = [each for each in kept if calls[each].node == owner]
                if used:
                    ids = self.chance.sample(used, min(choice((1, 5)), len(used)))
                    await self.reuse(bus, f"t.{owner}", {each: choice((each, each, "other")) for each in ids})

    async def reuse(self, bus, topic, values):
        """``values`` are by id. That of the first message was its id."""
        cancelled = set(self.checks.cancelled)
        refused = ()
        try:
            if len(values) == 1:
                [(message_id, value)] = values.items()
                await bus.enqueue(topic, value, id=message_id, timeout_s=5)
            else:
                await bus.enqueue_many(topic, values.values(), ids=values.keys(), timeout_s=5)
        except zc.EnqueueError:
            return
        except zc.KeyReused as error:
            refused = error.ids
        self.checks.on_reuse(values, refused, cancelled)

    async def keep_operating(self, queue):
        weights = {self.cancel: 3, self.race_a_fetch: 3, self.retry: 4, self.purge: 1}
        with suppress(zc.UsageError):  # its node stops
            while self.has_load:
                await asyncio.sleep(self.chance.choice((1, 5, 20)))
                [operation] = self.chance.choices(list(weights), list(weights.values()))
                with suppress(zc.NoConnectionError):
                    await operation(queue)

    def any_unfinished_id(self):
        return self.chance.choice([each.id for each in self.checks.tasks if each.queue == WORKERS] or ["unknown"])

    async def cancel(self, queue, message_id=None):
        removal = Removal(message_id or self.any_unfinished_id())
        await self.checks.watch(removal, queue.cancel(removal.id))

    async def race_a_fetch(self, queue):
        """Cancel a message at about the moment at which it is due, and the idle consumers fetch it."""
        pending = [each for each in self.checks.tasks if each.queue == WORKERS and each.due_ms > self.now_s() * 1000]
        if pending:
            task = self.chance.choice(pending)
            await asyncio.sleep(task.due_ms / 1000 - self.now_s() - self.chance.uniform(0, 8) * self.store.latency_s)
            await self.cancel(queue, task.id)

    async def purge(self, queue):
        await self.checks.watch(Removal(None), queue.purge())

    async def retry(self, queue):
        call = self.checks.calls.get(message_id := self.any_unfinished_id())
        if call is not None and not call.is_poison:
            call.may_be_retried = True
            if await queue.retry(message_id):
                call.is_retried = True

    # --- the faults

    def restart(self, name):
        self.store.loss_share = 0  # what a late turn takes after the stop would cost a try
        self.pass_s(2)
        self.disturb(30)
        self.cluster.stop(name, wait=False)
        while name in self.cluster.running and name not in self.cluster.responsive:
            self.pass_s(STEP_S)

    def cut_bus(self, name):
        self.cluster.cut([name], [each for each in NODES if each != name], one_way=self.chance.random() < 0.3)
        self.pass_s(self.disturb(self.chance.choice((3, 30))))
        self.cluster.heal()

    def set_clock(self, name):
        self.cluster.set_clock(name, self.chance.choice((0, 60, 10 * LONG_KEEP_S)))

    def lose_requests(self, _):
        """It lasts during the next faults."""
        self.store.loss_share = self.chance.choice((0.03, 0.15))

    def stop_store(self, _):
        began_s = self.now_s()
        self.store.away.update(NODES)
        self.pass_s(self.chance.choice((2, 35)))
        for name in self.chance.sample(NODES, len(NODES)):
            self.store.away.remove(name)
            self.checks.outages[name].append((began_s, self.now_s()))
            self.pass_s(self.disturb(self.chance.choice((0, 5))))

    def cut_store(self, name):
        self.store.away.add(name)
        self.pass_s(self.draw_absence_s(name))
        self.store.away.remove(name)

    def pause(self, name):
        self.chance.choice((self.cluster.stall, self.cluster.block))(name)
        self.pass_s(self.draw_absence_s(name))
        self.cluster.resume(name)

    def kill(self, name):
        if name in self.cluster.running:
            self.cluster.crash(name)
            self.checks.absences[name].append((self.now_s(), self.now_s()))
            self.disturb(0)

    def draw_absence_s(self, name):
        if self.kind != "rough":
            return self.disturb(self.chance.choice((2, 10)))
        seconds = self.chance.choice((18, 22, 26, 40))
        self.checks.absences[name].append((self.now_s(), self.now_s() + seconds))
        return self.disturb(seconds)

    def disturb(self, seconds):
        """Wake-ups may be lost for so long. Return ``seconds``."""
        self.disturbed_until_s = max(self.disturbed_until_s, self.now_s() + seconds + RECOVERY_S)
        return seconds

    # --- the run

    def pass_s(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            self.world.pass_s(STEP_S)
            for name in NODES:
                if name not in self.cluster.running:
                    self.start(name)
            if self.store.loss_share:
                self.disturb(0)
            healthy = set(self.cluster.responsive) - self.store.away
            members = {key: concurrency for key, concurrency in self.members.items() if key[0] in healthy}
            self.checks.check_moment(members, has_wakeups=self.now_s() > self.disturbed_until_s)

    def start(self, name):
        self.members = {key: concurrency for key, concurrency in self.members.items() if key[0] != name}
        for each in self.world.tries:
            if each.node == name:
                each.ended_s = min(each.ended_s, self.now_s())
        self.cluster.start(name, partial(self.program, name))

    def run(self):
        faults = [self.restart, self.cut_bus, self.set_clock]
        if self.kind != "calm":
            faults += [self.lose_requests, self.lose_requests, self.stop_store, self.cut_store, self.pause]
        if self.kind == "rough":
            faults += [self.kill, self.kill, self.pause]
        self.cluster.loop.call_later(self.chance.uniform(5, 40), self.has_late_queue.set)
        for _ in range(FAULTS_COUNT):
            self.pass_s(SAVING_S + self.chance.choice((1, 3, 15)))
            fault = self.chance.choice(faults)
            holders = [each.node for each in self.world.tries if each.ended_s == inf]
            name = self.chance.choice([*NODES, *holders * 5])
            self.cluster.trace.add(name, fault.__name__)
            fault(name)
        self.drain()
        assert len(self.members) == 3 * len(NODES) and self.world.handled(AUDIT), "a program has ended"
        self.checks.check_end()

    def drain(self):
        self.has_load = False
        self.store.loss_share = 0
        self.pass_s(20)
        until_s = self.now_s() + DRAIN_S_MAX
        while any(each.state != "failed" for each in self.checks.tasks) and self.now_s() < until_s:
            self.pass_s(STEP_S)
        self.pass_s(SHORT_KEEP_S + RECOVERY_S)


def run_seed(seed, *, prints=False):
    store = ObservedStore(seed, latency_s=random.Random(seed).choice((0.002, 0.02)))
    with Simulation(seed, NODES, timing=zc.Timing.lan(), store=store) as cluster:
        try:
            QueueCampaign(cluster, seed).run()
        finally:
            if prints:
                print(cluster.trace.tail(10_000))


if __name__ == "__main__":
    run_command(run_seed)
