"""Jobs on one node, in virtual time. Each test gives the worker's job its body."""

import asyncio
import threading
from contextvars import ContextVar
from dataclasses import dataclass, field, make_dataclass
from itertools import pairwise

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.support.program_releases import deploy
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.jobs import host, pool, steps
from zmqcluster.durable.jobs.fingerprints import fingerprint
from zmqcluster.durable.jobs.listing import info_of, job_rows, with_steps
from zmqcluster.durable.jobs.record import records_in
from zmqcluster.durable.jobs.saved_errors import decode_error, encode_error
from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.state.state_format import entry_of
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Key
from zmqcluster.tools.monitoring.metrics import METRICS

pytestmark = both_layouts

KEY = Key("job_desks", "d")
DAY_S = 86_400
BODIES = []
RAN = []


class Declined(Exception):
    def __init__(self, code: int, *, client: object) -> None:
        super().__init__(f"code {code}")
        self.code, self.client = code, client


class Desk(zc.GenServer, durable="job_desks"):
    notes: list[object] = []
    sleep_after_s = 10
    LIMIT = 3

    @zc.call(raises=(zc.UsageError, zc.EncodeError, zc.TooManyJobs))
    def begin(self, *arguments, then: str = ""):
        job_id = self.work.start(*arguments)
        if then == "cancel":
            self.work.cancel(job_id)
        assert then != "crash"
        return job_id

    @zc.call
    def stop_all(self, *, crashes: bool = False):
        ids = [job.id for job in self.work.unfinished()]
        self.work.cancel()
        assert not crashes
        return ids

    @zc.call
    def note(self, value):
        assert value != "poison"
        self.notes.append(value)
        return len(self.notes)

    @zc.cast
    def jot(self, value):
        self.notes.append(value)

    @zc.call(read_only=True)
    def read(self):
        return self.notes

    @zc.job
    async def work(desk, value=None):
        return await BODIES[-1](desk)


desks = zc.Workers(Desk)


@pytest.fixture
async def desk(node):
    BODIES.clear()
    RAN.clear()
    await zc.Supervisor.start_link([desks])
    yield desks["d"]


async def begin(body) -> str:
    BODIES.append(body)
    return await desks["d"].begin()


async def run(body):
    return await desks["d"].work.result(await begin(body))


async def mark(name):
    RAN.append(name)
    return name


async def hang_in_first_attempt():
    if zc.current_job().attempt == 1:
        await zc.forever()


async def kill(after_s: float = 1.0) -> None:
    await asyncio.sleep(after_s)
    zc.exit(desks.names.via("d").whereis(), zc.Kill())
    await asyncio.sleep(0.01)


async def saved_jobs(node):
    """Return the unfinished jobs of the worker with their steps, as the store has them."""
    state, _ = await stored(node)
    reader = RowReader(node.store, KEY, entry_of(state, LIFE) or 0)
    jobs = []
    for job_id, record in records_in(state).items():
        rows = [row async for row in job_rows(reader, job_id, record)]
        jobs.append(with_steps(info_of(job_id, record), rows))
    return jobs


async def stored(node):
    (saved,) = await node.store.load([KEY])
    rows = [row async for row in node.store.rows_of(KEY, entry_of(saved.state, "zc.life") or 1)]
    return saved.state, [row.collection for row in rows if row.collection.startswith("zc.jobs")]


def jobs_running() -> int:
    return pool.node_jobs().running["job_desks"]


async def test_a_job_resumes_without_its_finished_steps_and_leaves_only_its_outcome(desk, node):
    async def body(desk):
        first = await asyncio.gather(zc.step("a", mark, "a"), zc.step("b", lambda: RAN.append("b")))
        await hang_in_first_attempt()
        return first, await zc.step("c", mark, "c"), zc.current_job()[1:], zc.own_key(), desk.LIMIT

    job_id = await begin(body)
    await asyncio.sleep(100)
    (job,) = await saved_jobs(node)
    assert (job.id, job.status, [step.name for step in job.steps]) == (job_id, "running", ["a", "b"])
    assert [(each.id, each.attempt) for each in await desk.work.list()] == [(job_id, 1)]
    await kill()
    assert await desk.work.result(job_id) == (["a", None], "c", ("d", 2, 0), "d", 3)
    state, rows = await stored(node)
    assert (RAN, rows, jobs_running()) == (["a", "b", "c"], ["zc.jobs.ended"], 0)
    assert entry_of(state, "zc.jobs") is entry_of(state, "zc.timeouts") is None
    (events,) = [metric for metric in METRICS if metric.name == "zmqcluster_job_events_total"]
    assert [sample.labels[1] for sample in events.read(node)] == ["done", "lost", "resumed", "started"]


@pytest.mark.parametrize(
    ("argument", "sizes", "others_count", "rows_count"),
    [("", [1, 1], 0, 0), ("", [1, 500, 1], 0, 2), ("x" * 500, [1], 0, 2), ("", [1], 4, 2)],
    ids=["small", "large step", "large argument", "many jobs"],
)
async def test_only_the_first_small_rows_of_few_jobs_are_inline(desk, node, argument, sizes, others_count, rows_count):
    names = [f"step \ud800 {number}" for number in range(len(sizes))]

    async def make(size):
        RAN.append(size)
        return bytes(size)

    async def body(_):
        if zc.current_job().id in others:
            await zc.forever()
        results = [await zc.step(name, make, size) for name, size in zip(names, sizes, strict=True)]
        await hang_in_first_attempt()
        return [len(each) for each in results]

    others = [await begin(lambda _: zc.forever()) for _ in range(others_count)]
    await asyncio.sleep(1)
    BODIES.append(body)
    job_id = await desk.begin(argument)
    await asyncio.sleep(1)
    _, rows = await stored(node)
    assert rows == ["zc.jobs"] * rows_count
    assert [step.name for step in (await saved_jobs(node))[-1].steps] == names
    await kill()
    assert await desk.work.result(job_id) == RAN == sizes
    assert (await stored(node))[1] == ["zc.jobs.ended"]


@pytest.mark.parametrize("then", ["crash", "cancel"])
async def test_a_job_begins_only_with_its_handlers_commit(desk, then):
    BODIES.append(lambda _: mark("ran"))
    await asyncio.gather(desk.begin(then=then), return_exceptions=True)
    await asyncio.sleep(60)
    assert (RAN, await desk.work.list()) == ([], [])


async def test_a_crash_of_a_handler_does_not_interrupt_a_job(desk):
    async def body(desk):
        for number in range(50):
            desk.jot(number)
            await zc.step(f"step {number}", asyncio.sleep, 0.001)
        return zc.current_job().attempt

    job_id = await begin(body)
    await asyncio.sleep(0.01)
    with pytest.raises(zc.ServerExited):
        await desk.stop_all(crashes=True)
    assert await desk.work.result(job_id) == 1
    assert await desk.read() == list(range(50))


async def test_a_job_that_crashes_its_worker_gets_the_error(desk):
    with pytest.raises(zc.JobFailed, match="ServerExited"):
        await run(lambda desk: desk.note("poison"))


async def fail():
    raise KeyError("lost")


async def linked_crash(_):
    zc.spawn_link(fail)
    await zc.forever()


async def own_cancellation(_):
    raise asyncio.CancelledError


async def twice(_):
    await zc.step("a", mark, 1)
    await zc.step("a", mark, 1)


async def assign(desk):
    desk.notes = []


async def read_state(desk):
    return desk.notes


async def unstorable(_):
    return threading.Lock()


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (lambda _: fail(), "KeyError: 'lost'"),
        (linked_crash, "KeyError"),
        (own_cancellation, "CancelledError"),
        (twice, "has used the name 'a' already"),
        (assign, "a handle to its worker, not its state.*change 'notes'"),
        (read_state, "a handle to its worker, not its state.*use 'notes'"),
        (lambda desk: desk.removed(), "has no method 'removed'. If a deploy has removed"),
        (lambda desk: desk.key, r"has no 'key'.*zc.own_key\(\)"),
        (unstorable, "EncodeError.*the result of the job work.*The function has already run"),
        (lambda _: zc.step("a", threading.Lock), "EncodeError.*the result of the step 'a'.*has already run"),
        (lambda _: zc.step("a", bytes, 2**20), "more than the limit.*has already run"),
        (lambda _: zc.step("a", mark(1)), "not its call"),
        (lambda _: zc.step(mark, mark), "begins with its name"),
        (lambda _: zc.step("a", zc.step, "b", mark, 1), "inside the step 'a'"),
        (lambda _: zc.sleep(5), "takes a name and a number"),
        (lambda _: zc.step("a", mark, zc.step_key()), "inside that"),
        (lambda desk: desk.note(), "TypeError"),
    ],
)
async def test_a_job_that_raises_fails_and_leaves_its_worker_running(desk, body, text):
    await desk.read()
    pid = desks.names.via("d").whereis()
    with pytest.raises(zc.JobFailed, match=text):
        await run(body)
    assert zc.is_alive(pid)


async def test_mistakes_outside_of_a_job_are_named(desk):
    for mistake, text in [
        (lambda: zc.step("a", mark, 1), "runs in no job"),
        (lambda: zc.sleep("a", 1), "runs in no job"),
        (lambda: desk.work.start(1, 2), "too many positional arguments"),
        (lambda: desk.work(), "self.work.start"),
        (lambda: desk.begin(1, 2), "too many positional arguments"),
    ]:
        with pytest.raises(zc.UsageError, match=text):
            await mistake()
    with pytest.raises(zc.EncodeError, match=r"the arguments of the job work.*Nothing was sent"):
        await desk.begin(bytes(2**20))
    with pytest.raises(zc.NoSuchJob):
        await desk.work.result("é")


async def test_classes_that_cannot_have_jobs_are_refused(desk, node):
    class Plain(zc.GenServer):
        work = zc.job(unstorable)

    with pytest.raises(zc.ConfigError, match="durable="):
        await Plain.start()
    with pytest.raises(zc.ConfigError, match="async def"):
        zc.job(lambda _: None)
    with pytest.raises(zc.ConfigError, match="StateMachine"):
        type("Machine", (zc.StateMachine,), {"work": zc.job(unstorable)})
    await desk.read()
    current_writer().stages.present = Stage.NO_ROWS
    with pytest.raises(zc.StartFailed, match="has a job, which needs a store with rows"):
        await Desk.start(name="other")


async def test_a_failed_step_is_retried_with_one_key_and_raises_the_same_on_resume(desk):
    async def decline():
        RAN.append((zc.step_key(), zc.current_job().retry))
        raise Declined(7, client=threading.Lock())

    async def body(_):
        try:
            await zc.step("charge", decline, retries=2)
        except Declined as error:
            await hang_in_first_attempt()
            return error.code, str(error), await zc.step("other", zc.step_key)

    job_id = await begin(body)
    await kill(10)
    code, text, other_key = await desk.work.result(job_id)
    assert (code, text, RAN) == (7, "code 7", [(RAN[0][0], retry) for retry in range(3)])
    assert other_key != RAN[0][0]


async def test_a_step_that_calls_workers_counts_once(desk):
    async def pay(desk):
        replies = [await desks["other"].note(1), await desks["other"].note(1), await desk.note(2)]
        replies.append(await desk.note(1 + zc.current_job().attempt))  # as the time would, it differs in each attempt
        await desks["other"].jot.enqueue(3)
        await hang_in_first_attempt()
        return replies

    async def body(desk):
        await zc.step("own cast", desk.jot, 0)
        await zc.step("cast", desks["third"].jot, 0)
        return await zc.step("pay", pay, desk)

    job_id = await begin(body)
    await kill()
    await asyncio.sleep(10)
    assert await desk.work.accept(job_id)
    assert await desk.work.result(job_id) == [1, 2, 2, 3]
    await asyncio.sleep(10)
    assert [await desks[key].read() for key in ("d", "other", "third")] == [[0, 2, 2], [1, 1, 3], [0]]


async def test_a_step_that_streams_with_calls_is_warned(desk, caplog):
    async def stream(desk):
        return [await desk.note("the") for _ in range(10)]

    assert await run(lambda desk: zc.step("stream", stream, desk)) == list(range(1, 11))
    assert "a step calls note() again and again" in caplog.text


async def test_the_next_release_may_add_drop_and_reorder_steps(desk, monkeypatch):
    async def old(_):
        for name in "abc":
            await zc.step(name, mark, name)
        await zc.forever()

    async def new(_):
        return [await zc.step(name, mark, name) for name in "cda"]

    job_id = await begin(old)
    await asyncio.sleep(1)
    BODIES.append(new)
    deploy(monkeypatch)
    await kill()
    assert (await desk.work.result(job_id), RAN) == (list("cda"), list("abcd"))


async def takes_nothing(desk, value, other):
    raise AssertionError


@pytest.mark.parametrize(("work", "text"), [(None, "has no job 'work'"), (zc.job(takes_nothing), "do not fit")])
async def test_a_job_that_a_release_cannot_run_waits_and_says_so(desk, node, monkeypatch, caplog, work, text):
    job_id = await begin(lambda _: hang_in_first_attempt())
    with monkeypatch.context() as patch:
        await asyncio.sleep(1)
        patch.setattr(Desk, "work", work)
        await kill()
        await asyncio.sleep(100)
        (job,) = await saved_jobs(node)
        assert job.status == "waiting"
        assert text in job.problem
        assert text in caplog.text
    assert await desk.work.result(job_id) is None


@pytest.mark.zmqcluster(within_s=2 * DAY_S)
async def test_a_long_sleep_lets_the_worker_sleep(desk):
    async def body(_):
        began_s = await zc.step("now", asyncio.get_running_loop().time)
        try:
            await zc.sleep("day", DAY_S)
        finally:
            await zc.step("after", mark, "after")
        return asyncio.get_running_loop().time() - began_s

    job_id = await begin(body)
    await asyncio.sleep(100)
    assert (desks.names.whereis("d"), RAN) == (None, [])
    assert [job.status for job in await desk.work.list()] == ["sleeping"]
    await asyncio.sleep(DAY_S)
    assert RAN == ["after"]
    assert DAY_S <= await desk.work.result(job_id) <= DAY_S + 5.1


async def test_a_sleep_beside_other_work_keeps_the_attempt_and_its_time(desk):
    async def body(_):
        await asyncio.gather(zc.sleep("long", 300), asyncio.sleep(190))
        return zc.current_job().attempt

    began_s, job_id = asyncio.get_running_loop().time(), await begin(body)
    await kill(100)
    assert await desk.work.result(job_id) == 2
    assert asyncio.get_running_loop().time() - began_s == pytest.approx(300, abs=0.1)


async def test_a_sleep_of_the_main_task_suspends_the_job_despite_other_tasks(desk):
    async def body(_):
        other = asyncio.create_task(asyncio.sleep(500))
        try:
            await zc.sleep("long", 300)
        finally:
            other.cancel()
        return zc.current_job().attempt

    assert await run(body) == 2


async def test_a_job_without_workers_stays_in_memory_while_it_waits_for_another(desk):
    class LoneDesk(Desk, durable="lone_job_desks"):
        pass

    async def body(_):
        if zc.own_key() == "d":
            return await zc.sleep("long", 200)
        await zc.step("wait", desk.work.result, await zc.step("start", desk.work.start))
        return zc.current_job().attempt

    BODIES.append(body)
    alone = await LoneDesk.start_link(name="alone")
    job_id = await alone.begin()
    await asyncio.sleep(150)
    assert [job.status for job in await alone.work.list()] == ["running"]
    assert await alone.work.result(job_id) == 1


@pytest.mark.parametrize("is_outside", [True, False])
async def test_a_cancelled_job_stops_with_its_steps_and_cannot_write(desk, node, is_outside):
    async def stubborn(desk):
        try:
            await zc.forever()
        finally:
            RAN.append("ended")
            await desk.note("late")

    job_id = await begin(lambda desk: asyncio.gather(zc.step("a", mark, "a"), zc.step("b", stubborn, desk)))
    waiting = asyncio.create_task(desk.work.result(job_id))
    with pytest.raises(zc.CallTimeout):
        await desk.work.result(job_id, timeout_s=100)
    await (desk.work.cancel(job_id) if is_outside else desk.stop_all())
    with pytest.raises(zc.JobCancelled):
        await waiting
    await kill()
    await asyncio.sleep(60)
    assert (RAN, await desk.read(), jobs_running()) == (["a", "ended"], [], 0)
    assert (await stored(node))[1] == ["zc.jobs.ended"]


async def test_the_worker_refuses_an_earlier_attempt(desk):
    job_id = await begin(lambda _: zc.forever())
    await kill()
    with pytest.raises(zc.UsageError, match=r"attempt 1 .* is over"):
        await getattr(desk, "@job call")(job_id, 1, "note", None, "stale")
    getattr(desk, "@job cast")(job_id, 1, "jot", "stale")
    await getattr(desk, "@job call")(job_id, 2, "note", None, "live")
    assert await desk.read() == ["live"]


async def test_a_job_that_is_lost_again_and_again_gets_growing_pauses(desk):
    async def body(_):
        RAN.append(asyncio.get_running_loop().time())
        zc.exit(zc.self(), zc.Killed())

    await asyncio.sleep(300)  # on a young node, a suspect also waits for a calm
    await begin(body)
    await asyncio.sleep(130)
    pauses = [later - earlier for earlier, later in pairwise(RAN)]
    assert pauses[0] < 0.1
    assert len(pauses) >= 6
    assert all(2**index <= pause <= 2 ** (index + 1) + 5.1 for index, pause in enumerate(pauses[1:]))


@pytest.mark.zmqcluster(within_s=5 * DAY_S)
async def test_without_a_sweep_later_jobs_delete_old_outcomes(desk, node, monkeypatch):
    monkeypatch.setattr("zmqcluster.durable.cleanup.row_sweep.FIRST_SWEEP_S", 5 * DAY_S)
    ids = []
    for number in range(4):
        ids.append(await begin(lambda _, number=number: mark(number)))
        await asyncio.sleep(DAY_S + 1)
    assert [await desk.work.result(each) for each in ids[2:]] == [2, 3]
    with pytest.raises(zc.NoSuchJob):
        await desk.work.result(ids[1])
    assert len((await stored(node))[1]) == 2


async def test_a_job_inherits_no_context_variable(desk, monkeypatch):
    """A job that waits for another gives its place up, and so starts the next attempt from its own context."""
    monkeypatch.setattr(pool, "RUNNING_MAX", 1)
    tenant = ContextVar("tenant", default="nobody")

    async def read_tenant(_):
        return tenant.get()

    async def wait_for_other(_):
        tenant.set("first")
        BODIES.append(read_tenant)
        job_id = await desks["other"].begin()
        await zc.step("until it is queued", asyncio.sleep, 1)
        return await desks["other"].work.result(job_id)

    assert await run(wait_for_other) == "nobody"


async def test_jobs_and_steps_are_bounded(desk, monkeypatch):
    monkeypatch.setattr(pool, "RUNNING_MAX", 2)
    monkeypatch.setattr(pool, "QUEUED_MAX", 2)
    monkeypatch.setattr(host, "JOBS_MAX", 3)
    monkeypatch.setattr(steps, "STEPS_MAX", 2)
    ids = [await begin(lambda _: zc.sleep("a", 10)) for _ in range(3)]
    with pytest.raises(zc.TooManyJobs, match="job_desks 'd'"):
        await desk.begin()
    await desks["other"].begin()
    with pytest.raises(zc.TooManyJobs, match="the node"):
        await desks["other"].begin()
    assert jobs_running() == 2
    assert [await desk.work.result(each) for each in ids] == [None] * 3
    with pytest.raises(zc.JobFailed, match="at most 2 steps"):
        await run(lambda _: asyncio.gather(*(zc.step(name, asyncio.sleep, 1) for name in "abc")))


@pytest.mark.parametrize("kind", ["step", "sleep"])
async def test_concurrent_steps_count_once_against_the_bound(desk, monkeypatch, kind):
    async def one(name):
        await (zc.sleep(name, 1) if kind == "sleep" else zc.step(name, asyncio.sleep, 0))

    async def body(_, count):
        await zc.step("first", asyncio.sleep, 0)
        await zc.sleep("ends the attempt", 120)
        tasks = []
        for n in range(count - 2):
            tasks.append(asyncio.create_task(one(f"step {n}")))
            await asyncio.sleep(0)
        return len(await asyncio.gather(*tasks))

    monkeypatch.setattr(steps, "STEPS_MAX", 20)
    assert await run(lambda desk: body(desk, 20)) == 18
    with pytest.raises(zc.JobFailed, match="at most 20 steps, and 'step 18' did not run"):
        await run(lambda desk: body(desk, 21))


@pytest.mark.parametrize("policy", ["drop_new", "drop_old", "refuse"])
async def test_concurrent_steps_pass_a_full_mailbox_and_survive_a_kill(desk, monkeypatch, policy):
    async def body(_):
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(zc.step(name, mark, name)) for name in "abcdef"]
            group.create_task(zc.step("slow", hang_in_first_attempt))
        return [task.result() for task in tasks]

    for name, value in {"mailbox_bound": 1, "mailbox_policy": policy, "_behaviour": None}.items():
        monkeypatch.setattr(Desk, name, value)
    job_id = await begin(body)
    await kill()
    await asyncio.sleep(1)
    assert await desk.work.result(job_id) == RAN == list("abcdef")


async def test_jobs_run_through_a_store_that_takes_few_changes_at_once(desk, node, monkeypatch):
    async def save(changes, save=node.store.save):
        RAN.append(len(changes))
        return await save(changes)

    async def result(key):
        return await desks[key].work.result(await desks[key].begin())

    monkeypatch.setattr(node.store, "batch_count", 3, raising=False)
    monkeypatch.setattr(node.store, "save", save)
    BODIES.append(lambda _: zc.step("a", asyncio.sleep, 1, zc.own_key()))
    assert await asyncio.gather(*map(result, "abcdefgh")) == list("abcdefgh")
    assert max(RAN) == 3


async def test_forget_ends_a_job(desk):
    job_id = await begin(lambda _: zc.forever())
    await zc.forget(*KEY)
    with pytest.raises(zc.NoSuchJob):
        await desk.work.result(job_id)
    assert jobs_running() == 0


@zc.message
@dataclass
class Basket:
    items: set[str]


def test_a_fingerprint_ignores_order_new_defaults_and_clients():
    later = make_dataclass("Basket", [("items", set), ("note", str, ""), ("tags", list, field(default_factory=list))])
    zc.message(tag="tests.later_basket")(later)
    same = fingerprint((Basket({"a", "b"}), {1: 2, 3: 4}, threading.Lock()))
    assert fingerprint((later({"b", "a"}), {3: 4, 1: 2}, threading.Lock())) == same
    assert fingerprint((later({"b", "a"}, "x"), {3: 4, 1: 2}, threading.Lock())) != same
    assert fingerprint((Basket({"a", "b"}), {1: 4, 3: 2}, threading.Lock())) != same


def test_a_saved_group_keeps_its_members():
    copy = decode_error(encode_error(ExceptionGroup("outer", [ValueError(1), ExceptionGroup("inner", [KeyError(2)])])))
    assert repr(copy) == "ExceptionGroup('outer', [ValueError(1), ExceptionGroup('inner', [KeyError(2)])])"


def test_a_saved_error_keeps_its_class_or_the_nearest_base():
    copy = decode_error(encode_error(FileNotFoundError(2, "gone")))
    assert (type(copy), copy.errno) == (FileNotFoundError, 2)
    copy = decode_error(encode_error(zc.CallTimeout("server", 5.0)))
    assert (type(copy), copy.timeout_s) == (zc.CallTimeout, 5.0)
    encoded = encode_error(Declined(1, client=None)).replace(b"Declined", b"Renamed_")
    assert (type(decode_error(encoded)), str(decode_error(encoded))) == (Exception, "code 1")
