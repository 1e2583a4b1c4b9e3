"""How many serial round trips to the store a permit takes, and the letters that hints carry to save one.

Each request to the store takes TRIP_S of virtual time, so a time divided by that counts the requests in a row.
"""

import asyncio
import gc
from itertools import pairwise

import pytest

import zmqcluster as zc
from zmqcluster.durable.commit.pending_rows import PendingRows
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.limits.delivery import Lookahead
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.durable.workers.call import wake_job
from zmqcluster.durable.workers.waker import Waker, waker_of
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.store import Key
from zmqcluster.testing import Simulation

KIND = "counted tasks"
TRIP_S = 0.05
WORK_S = 0.3
SLEEP_AFTER_S = 2


class Queue:
    """A limit with one slot on ``hosts``, and jobs of one step. ``spans`` has the key and the times of each step."""

    def __init__(self, cluster, hosts, on, *, shards=None, sleeps=False, **settings):
        self.cluster, self.limit, self.spans = cluster, zc.Limit("one", running=1, **settings), []
        self.started = []
        self.on_init = None
        job_limit, step_limit = (self.limit, None) if on == "job" else (None, self.limit)
        queue = self

        class Task(zc.GenServer, durable=KIND):
            sleep_after_s = SLEEP_AFTER_S if sleeps else None

            async def init(self):
                queue.started.append(zc.own_key())
                if queue.on_init is not None:
                    await queue.on_init()

            @zc.call
            def ping(self):
                pass

            @zc.job(limit=job_limit)
            async def run(task):
                await zc.step("work", queue.work, limit=step_limit)

        self.tasks = zc.Workers(Task, shards=shards)
        for host in hosts:
            cluster.start(host, type("Program", (zc.Supervisor,), {"children": [self.limit, self.tasks]}))
        self.run(30)  # until the nodes trust their instances, each reply waits for the store

    async def work(self):
        began_s = self.cluster.loop.time()
        await asyncio.sleep(WORK_S)
        self.spans.append((zc.own_key(), began_s, self.cluster.loop.time()))

    def run(self, seconds):
        self.cluster.run_ms(seconds * 1000)

    def ask(self, function, *arguments, **keywords):
        return self.cluster.run_on("a", lambda: function(*arguments, **keywords))

    def fill(self, count):
        """Pause the limit, and start jobs. Their attempts end meanwhile, and their workers sleep if they can."""
        self.ask(self.limit.set, running=0)
        for number in range(count):
            self.ask(self.tasks[str(number)].run.start)
        self.run(8)

    def pid_of(self, key):
        return self.ask(lambda: waker_of(key.kind).starter.layout.find(key.name))

    def key_on_another_node(self):
        """Return the key of an awake worker that does not share a node with the limit."""
        for number in range(20):
            self.ask(self.tasks[str(number)].run.start)
        self.run(15)
        self.spans.clear()
        home = self.pid_of(key_of_limit("one")).node
        return next(key for key in map(str, range(20)) if self.pid_of(Key(KIND, key)).node != home)

    def handoffs(self):
        return [round((later[1] - earlier[2]) / TRIP_S) for earlier, later in pairwise(self.spans)]


def cluster_of(hosts):
    return Simulation(nodes=list(hosts), store=MemoryStore(delay_s=TRIP_S))


@pytest.mark.parametrize("sleeps", [False, True], ids=["awake", "asleep"])
@pytest.mark.parametrize("hosts, shards", [("a", None), ("abc", None), ("abc", 6)])
@pytest.mark.parametrize("on, trips_count", [("step", 4), ("job", 5)])
def test_handoff(on, trips_count, hosts, shards, sleeps):
    """The commits of the release, the grant and the beginning, and the read that looks for a cancellation.

    A whole job first commits its last step.
    """
    with cluster_of(hosts) as cluster:
        queue = Queue(cluster, hosts, on, shards=shards, sleeps=sleeps)
        queue.fill(12)
        queue.ask(queue.limit.reset)
        queue.run(10)
    handoffs = queue.handoffs()
    assert len(handoffs) == 11
    # Every 5 s each node makes requests of its own, such as the check of its revisions, which a handoff may meet.
    assert sorted(handoffs)[:8] == [trips_count] * 8, handoffs
    assert len(queue.started) <= 24, "a worker is started for its job, and once more for its turn"


@pytest.mark.parametrize("trip_s, work_s, is_ahead", [(0.001, 0, False), (0.001, 0.3, True), (0.01, 0, True)])
def test_workers_start_ahead_only_if_there_is_time_to_save(monkeypatch, trip_s, work_s, is_ahead):
    """With brief holders and a near store the CPU is the bottleneck, and each start ahead costs a further call."""
    monkeypatch.setattr(f"{__name__}.WORK_S", work_s)
    probes = []
    start = Lookahead._start
    monkeypatch.setattr(Lookahead, "_start", lambda *arguments: probes.append(arguments) or start(*arguments))
    with Simulation(nodes=["a"], store=MemoryStore(delay_s=trip_s)) as cluster:
        queue = Queue(cluster, "a", "step", sleeps=True)
        queue.fill(12)
        queue.ask(queue.limit.reset)
        queue.run(10)
    assert len(queue.spans) == 12
    assert (len(probes) > 1) == is_ahead  # the first is made before any holder has shown its time


def test_worker_that_starts_for_a_grant_does_not_look_for_due_jobs(monkeypatch):
    with cluster_of("a") as cluster:
        queue = Queue(cluster, "a", "job", sleeps=True)
        queue.fill(3)
        rounds_ms = []
        monkeypatch.setattr(ServerJobs, "run_due", lambda _, now_ms: rounds_ms.append(now_ms))
        queue.ask(queue.limit.reset)
        queue.run(5)
    assert (len(queue.started), len(queue.spans), rounds_ms) == (6, 3, [])


def test_worker_that_falls_asleep_is_freed_without_the_garbage_collector():
    def count_rows():
        return sum(type(each) is PendingRows for each in gc.get_objects())

    with cluster_of("a") as cluster:
        queue = Queue(cluster, "a", "job", sleeps=True)
        gc.disable()
        try:
            before_count = count_rows()
            queue.fill(20)
            assert count_rows() <= before_count
        finally:
            gc.enable()


@pytest.mark.parametrize("hosts", ["a", "abc"])
@pytest.mark.parametrize("on, trips_count", [("step", 5), ("job", 4)])
def test_first_permit_of_a_lone_job(on, trips_count, hosts):
    """The commits of the request, the grant and the beginning, and the read that looks for a cancellation.

    A step asks after the commit of its job's start.
    """
    counts = []
    with cluster_of(hosts) as cluster:
        queue = Queue(cluster, hosts, on)
        queue.fill(4)
        queue.ask(queue.limit.reset)
        queue.run(5)
        for key in "0123":
            began_s = cluster.loop.time()
            queue.ask(queue.tasks[key].run.start)
            queue.run(1)
            counts.append(round((queue.spans[-1][1] - began_s) / TRIP_S))
    assert sorted(counts)[:3] == [trips_count] * 3, counts  # one may meet a periodic request


def test_job_is_not_suspended_while_its_grant_is_committed(monkeypatch):
    """It would lose that grant, and ask for another. The first holder ends at each phase of the second one's stay."""
    counts = []
    with cluster_of("a") as cluster:
        queue = Queue(cluster, "a", "step")
        for work_ms in range(600, 900, 15):
            monkeypatch.setattr(f"{__name__}.WORK_S", work_ms / 1000)
            queue.ask(lambda: asyncio.gather(queue.tasks["0"].run.start(), queue.tasks["1"].run.start()))
            queue.run(3)
            counts.append(queue.handoffs()[-1])
    assert max(counts) <= 6, counts  # a handoff may meet a suspension or periodic requests; another grant costs five


def test_workers_of_long_holders_are_not_started_ahead(monkeypatch):
    """They would sleep again before their turns. Only the first guess is made without knowing that."""
    monkeypatch.setattr(f"{__name__}.WORK_S", 8)
    with cluster_of("a") as cluster:
        queue = Queue(cluster, "a", "job", sleeps=True)
        queue.fill(4)
        queue.started.clear()
        queue.ask(queue.limit.reset)
        queue.run(40)
    assert queue.started == ["0", "1", "1", "2", "3"]


def test_looking_ahead_starts_no_forgotten_worker():
    with cluster_of("a") as cluster:
        queue = Queue(cluster, "a", "job", sleeps=True)
        queue.fill(4)
        for key in "12":
            queue.ask(zc.forget, KIND, key)
        queue.started.clear()
        queue.ask(queue.limit.reset)
        queue.run(10)
        assert queue.started == [key for key, _, _ in queue.spans] == ["0", "3"]
        assert cluster.store.rows[Key(KIND, "1")][1].state is None


def delay_carried_hints(monkeypatch, delays_s):
    """Delay the next hints with letters that arrive from other nodes."""
    on_carried = Waker.on_carried

    def on_carried_later(waker, *arguments):
        asyncio.get_running_loop().call_later(delays_s.pop(0) if delays_s else 0, on_carried, waker, *arguments)

    monkeypatch.setattr(Waker, "on_carried", on_carried_later)


def test_letters_that_the_scan_has_found_are_not_applied_again_by_their_late_hints(monkeypatch):
    with cluster_of("abc") as cluster:
        queue = Queue(cluster, "abc", "job")
        key = queue.key_on_another_node()
        limit_pid = queue.pid_of(key_of_limit("one"))
        delays_s = [20, 20]  # the request, and the release
        delay_carried_hints(monkeypatch, delays_s)
        queue.ask(queue.tasks[key].run.start)
        queue.run(40)
        status = queue.ask(queue.limit.status)
        assert not delays_s and (len(queue.spans), status.holders, status.backlog) == (1, 0, 0)
        # The store would refuse to consume a letter twice, and so end this instance.
        assert queue.pid_of(key_of_limit("one")) == limit_pid


def test_job_of_an_ordered_limit_does_not_pass_one_whose_hint_is_lost(monkeypatch):
    with cluster_of("abc") as cluster:
        queue = Queue(cluster, "abc", "job", running_per_group=1, ordered=True)
        key = queue.key_on_another_node()
        with monkeypatch.context() as patch:
            patch.setattr(Waker, "on_carried", lambda *_: None)
            patch.setattr(Waker, "on_forwarded", lambda *_: None)
            queue.ask(queue.tasks[key].run.start)
            queue.run(0.1)
        queue.ask(queue.tasks["later"].run.start)
        queue.run(10)
    assert [name for name, _, _ in queue.spans] == [key, "later"]


def test_slow_starts_ahead_leave_room_for_the_starts_of_callers(monkeypatch):
    """Each ``init`` needs the only connection of a pool, so a caller's worker waits behind all that start ahead."""
    monkeypatch.setattr(f"{__name__}.WORK_S", 0)
    monkeypatch.setattr(f"{__name__}.SLEEP_AFTER_S", 20)
    with Simulation(nodes=1, store=MemoryStore(delay_s=0.002)) as cluster:
        queue = Queue(cluster, "a", "job", sleeps=True)
        queue.fill(40)
        queue.run(30)
        pool = asyncio.Semaphore()

        async def connect():
            async with pool:
                await asyncio.sleep(0.3)

        queue.on_init = connect
        queue.ask(queue.limit.reset)
        waits_s = []
        for number in range(5):
            queue.run(1)
            began_s = cluster.loop.time()
            queue.ask(queue.tasks[f"bystander {number}"].ping)
            waits_s.append(cluster.loop.time() - began_s)
        queue.run(15)
    assert max(waits_s) < 2 and len(queue.spans) == 40, waits_s


def test_grant_outlasts_a_restart_of_the_registry_of_its_worker(monkeypatch):
    """The limit cannot tell meanwhile which of the next workers run. That must not end the grant's courier."""

    def find(*_):
        raise zc.UsageError("the registry restarts")

    with cluster_of("a") as cluster:
        queue = Queue(cluster, "a", "job", sleeps=True)
        queue.fill(3)
        with monkeypatch.context() as patch:
            patch.setattr(queue.ask(lambda: waker_of(KIND).starter.layout), "find", find)
            queue.ask(queue.limit.reset)
            queue.run(0.5)
        queue.run(10)
    assert len(queue.spans) == 3


def sleeping_job_in_a_shard_of(queue, name):
    """Start jobs that wait for the paused limit. Return the worker and the id of one whose shard is on this node."""
    queue.ask(queue.limit.set, running=0)
    job_ids = {key: queue.ask(queue.tasks[key].run.start) for key in map(str, range(12))}
    queue.run(8)
    queue.started.clear()
    homes = queue.ask(lambda: {waker_of(KIND).starter.layout.node_of(key): key for key in job_ids})
    key = homes[queue.cluster.full_name(name)]
    return Key(KIND, key), job_ids[key]


@pytest.mark.parametrize("fault", ["crash", "stall", "stop"])
def test_wakeup_of_a_job_outlasts_the_node_of_its_shard(fault):
    """Nobody repeats it: a job that awaits another job's result would get that up to an hour late."""
    with cluster_of("abc") as cluster:
        queue = Queue(cluster, "abc", "job", shards=6, sleeps=True)
        worker, job_id = sleeping_job_in_a_shard_of(queue, "b")
        cluster.at("a", lambda: wake_job(*worker, job_id))
        getattr(cluster, fault)("b")
        queue.run(25)
        assert worker.name in queue.started
