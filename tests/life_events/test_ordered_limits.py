"""An ordered limit keeps the turn of a job that waits for a retry, through the events of its life."""

import asyncio

import pytest

import zmqcluster as zc
from tests.life_events.life import HOSTS, TIMING
from tests.support.program_releases import deploy
from zmqcluster.durable.jobs import steps
from zmqcluster.durable.limits.settings import key_of_limit
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.tools.monitoring.workers.saved_limit import read_reservations

KIND = "ordered updates"


class Updates:
    """One slot. The first letter of a key is its group, and ``failures`` says how many tries of a key fail."""

    def __init__(self, cluster, is_whole):
        self.cluster, self.is_whole = cluster, is_whole
        self.done, self.failures, self.broken, self.hanging = [], {}, set(), set()
        self.deploy()

    async def push(self, name):
        await asyncio.sleep(0.1)
        if self.failures.get(name):
            self.failures[name] -= 1
            raise ConnectionError
        self.done.append(name)

    def deploy(self, *, ordered=True, step="push", name="serial", has_limit=True, at_once=False):
        limit = self.limit = zc.Limit(name, running=1, running_per_group=1, ordered=ordered)
        outer = zc.Limit("outer", running=1)
        updates, is_whole = self, self.is_whole

        def terms(name, priority=0):
            return limit(group=name[0], priority=priority)

        class Update(zc.GenServer, durable=KIND):
            sleep_after_s = 1

            async def init(self):
                while zc.own_key() in updates.hanging:
                    await asyncio.sleep(10)
                if zc.own_key() in updates.broken:
                    raise ValueError

            @zc.job(limit=terms if is_whole else None)
            async def run(update, name, priority=0):
                own = None if is_whole else terms(name, priority)
                await zc.step(step, updates.push, name, retries=2, limit=own)

            @zc.job(limit=outer)
            async def nested(update, name):
                await zc.step(step, updates.push, name, retries=2, limit=terms(name))

            @zc.job
            async def many(update, names):
                await asyncio.gather(*(zc.step(n, updates.push, n, retries=2, limit=terms(n)) for n in names))

        self.workers = zc.Workers(Update)
        children = [limit, outer, self.workers] if has_limit else [outer, self.workers]
        program = type("Program", (zc.Supervisor,), {"children": children})
        if at_once:
            for host in HOSTS:
                self.cluster.stop(host)
        for host in HOSTS:
            if host in self.cluster.running:
                self.cluster.stop(host)
            self.cluster.start(host, program)
            self.run(1)

    def run(self, seconds):
        self.cluster.run_ms(seconds * 1000)

    def ask(self, function, *arguments, **keywords):
        return self.cluster.run_on(self.cluster.running[0], lambda: function(*arguments, **keywords))

    def start(self, name, priority=0):
        return self.ask(self.workers[name].run.start, name, priority)

    def block(self, failures=1):
        """Have "a1" wait for its retry, with "a2" behind it, while another group uses the slot."""
        self.failures["a1"] = failures
        job_id, *_ = [self.start(name) for name in ("a1", "a2", "b1")]
        self.run(3)
        assert self.done == ["b1"]
        return job_id

    def expect(self, *names, within_s=150):
        self.cluster.eventually(lambda: len(self.done) >= len(names), within_s * 1000, step_ms=1000)
        assert self.done == list(names)
        self.run(1)
        table, key = self.cluster.store.row_table, key_of_limit(self.limit.name)
        assert not [row for each, life in table.lives() if each == key for row in table.rows_of(key, life)]


@pytest.fixture(params=["step", "job"])
def updates(request, monkeypatch):
    monkeypatch.setattr(steps, "backoff_ms", lambda _: 40_000)
    with Simulation(nodes=HOSTS, timing=TIMING, store=SimulatedStore(latency_s=0.005)) as cluster:
        yield Updates(cluster, request.param == "job")


@pytest.mark.parametrize(
    ("event", "is_suspended"), [("deploy", False), ("deploy", True), ("restart", False), ("a", False), ("b", True)]
)
def test_turn_outlasts(updates, event, is_suspended, monkeypatch):
    """A host's name stands for its loss. A job that waits for more than a minute leaves memory."""
    if is_suspended:
        monkeypatch.setattr(steps, "backoff_ms", lambda _: 65_000)
    updates.block()
    if event == "deploy":
        updates.deploy()
    elif event == "restart":
        for action in (updates.cluster.crash, updates.cluster.restart):
            for host in HOSTS:
                action(host)
    elif event in HOSTS:
        updates.cluster.crash(event)
    updates.expect("b1", "a1", "a2")


def test_turn_is_shown_and_is_no_holder(updates):
    job_id = updates.block()
    status = updates.ask(updates.limit.status)
    assert (status.holders, status.backlog, status.settings["ordered"]) == (0, 1, True)
    (reserved,) = updates.ask(read_reservations, updates.cluster.store, "serial", 10)
    assert (reserved.key, reserved.job_id, reserved.group, reserved.job.status) == ("a1", job_id, "a", "retrying")


def test_cancellation_passes_the_turn_on(updates):
    updates.ask(updates.workers["a1"].run.cancel, updates.block())
    updates.expect("b1", "a2", within_s=2)


def test_forget_passes_the_turn_on(updates):
    updates.block()
    updates.ask(zc.forget, KIND, "a1")
    updates.expect("b1", "a2", within_s=12)


def test_requests_of_a_forgotten_worker_keep_no_turn(updates):
    """The limit learns only at its grant that each of them is gone."""
    updates.ask(updates.limit.set, running=0)
    for number in range(5):
        updates.ask(updates.workers["a"].run.start, f"a{number}")
    updates.start("a5")
    updates.ask(zc.forget, KIND, "a")
    updates.ask(updates.limit.reset)
    updates.expect("a5", within_s=2)


def test_final_failure_passes_the_turn_on(updates):
    job_id = updates.block(failures=3)
    updates.expect("b1", "a2")
    assert updates.failures["a1"] == 0
    updates.ask(updates.workers["a1"].run.retry, job_id)
    updates.expect("b1", "a2", "a1")


def test_priority_passes_only_what_has_not_begun_and_a_pause_holds_the_retry(updates):
    updates.block()
    updates.ask(updates.limit.set, running=0)
    updates.start("a3", priority=5)
    updates.start("c1", priority=1)
    updates.run(45)
    assert updates.done == ["b1"]
    updates.ask(updates.limit.reset)
    updates.expect("b1", "c1", "a1", "a3", "a2")


def test_worker_that_cannot_start_keeps_its_turn_but_no_slot(updates):
    updates.ask(updates.limit.set, running=0)
    for name in ("a1", "a2", "b1"):
        updates.start(name)
    updates.run(10)
    updates.broken.add("a1")
    updates.ask(updates.limit.reset)
    updates.run(25)
    assert updates.done == ["b1"]
    updates.broken.clear()
    updates.expect("b1", "a1", "a2")


def test_hanging_worker_takes_a_slot_only_once_for_all_its_groups(updates):
    updates.ask(updates.limit.set, running=0)
    for name in ("a1", "b1", "c1", "d1"):
        updates.ask(updates.workers["all"].run.start, name)
    for name in ("d2", "e1", "e2"):
        updates.start(name)
    updates.run(10)
    updates.hanging.add("all")
    updates.ask(updates.limit.reset)
    updates.run(45)
    assert updates.done == ["e1", "e2"]
    updates.hanging.clear()
    updates.cluster.eventually(lambda: len(updates.done) == 7, 150_000, step_ms=1000)
    assert updates.done.index("d1") < updates.done.index("d2")


@pytest.mark.parametrize("updates", ["job"], indirect=True)
def test_jobs_of_one_worker_stay_in_order_when_the_clock_goes_back(updates):
    updates.ask(updates.limit.set, running=0)
    for name, ahead_s in (("a1", 60), ("a2", 0), ("a3", 0)):
        for host in HOSTS:
            updates.cluster.set_clock(host, ahead_s)
        updates.ask(updates.workers["a"].run.start, name)
    updates.deploy()  # a new node counts its requests from 0
    updates.ask(updates.workers["a"].run.start, "a4")
    updates.ask(updates.limit.reset)
    updates.expect("a1", "a2", "a3", "a4")


@pytest.mark.parametrize("backoff_ms", [40_000, 90_000])
def test_jobs_of_one_worker_stay_in_order_when_the_limit_is_renamed(updates, backoff_ms, monkeypatch):
    monkeypatch.setattr(steps, "backoff_ms", lambda _: backoff_ms)
    updates.failures["a1"] = 1
    for name in ("a1", "a2", "a3"):
        updates.ask(updates.workers["a"].run.start, name)
    updates.run(3)
    updates.deploy(name="renamed", at_once=True)
    updates.ask(updates.workers["a"].run.start, "a4")
    updates.expect("a1", "a2", "a3", "a4")


def test_order_outlasts_a_release_without_the_limit(updates):
    updates.block()
    updates.deploy(has_limit=False)
    updates.start("a3")
    updates.run(50)
    updates.deploy()
    updates.start("a4")
    updates.expect("b1", "a1", "a2", "a3", "a4")


def test_deploy_without_the_order_ends_the_turn(updates):
    updates.block()
    updates.deploy(ordered=False)
    updates.expect("b1", "a2", "a1")


@pytest.mark.parametrize("change", ["renamed step", "moved limit"])
def test_job_does_not_wait_for_its_own_turn_after_a_deploy(updates, monkeypatch, change):
    updates.block()
    deploy(monkeypatch)
    updates.is_whole ^= change == "moved limit"
    updates.deploy(step="send" if change == "renamed step" else "push")
    updates.cluster.eventually(lambda: sorted(updates.done) == ["a1", "a2", "b1"], 60_000, step_ms=1000)


@pytest.mark.parametrize("updates", ["step"], indirect=True)
def test_job_keeps_its_own_permit_while_its_step_keeps_a_turn(updates):
    """The second job would take that permit, and wait for the turn."""
    updates.failures["a1"] = 1
    for name in ("a1", "a2"):
        updates.ask(updates.workers[name].nested.start, name)
    updates.expect("a1", "a2")


@pytest.mark.parametrize("updates", ["step"], indirect=True)
def test_retry_passes_the_steps_of_its_own_job_that_wait_for_it(updates):
    names = [f"a{number:02}" for number in range(20)]
    updates.failures["a00"] = 1
    updates.ask(updates.workers["a"].many.start, names)
    updates.expect(*names)


@pytest.mark.parametrize("keywords", [{"ordered": True}, {"ordered": True, "running_per_group": 2}, {"ordered": 1}])
def test_order_needs_one_job_per_group(keywords):
    with pytest.raises(zc.ConfigError, match="ordered"):
        zc.Limit("wrong", **keywords)
