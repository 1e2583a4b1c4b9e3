"""A step that runs again, and repeats a key with other arguments, holds its job until an operator decides."""

import asyncio
from itertools import count

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.core import encode
from zmqcluster.durable.jobs.record import Job, JobRecord, ReusedKey

pytestmark = [both_layouts, pytest.mark.zmqcluster(within_s=1_000_000)]

BODIES = []
EVENTS = []


class Ledger(zc.GenServer, durable="ledgers of held jobs"):
    sleep_after_s = 5
    entries: list = []

    @zc.call
    def book(self, cents, at=0):
        self.entries.append(cents)
        return len(self.entries)

    @zc.cast
    def tip(self, cents):
        self.entries.append(cents)

    @zc.call(raises=zc.KeyReused)
    async def pass_on(self, cents):
        return await ledgers["b"].book.once("inner")(cents)

    @zc.call(read_only=True)
    def read(self):
        return self.entries

    @zc.job
    async def settle(ledger):
        try:
            return await BODIES[0](ledger)
        except Exception as error:
            EVENTS.append(f"compensated for {type(error).__name__}")


class Server(Ledger, durable="servers of held jobs"):
    sleep_after_s = None


ledgers = zc.Workers(Ledger)


@pytest.fixture(autouse=True)
async def supervisor(node):
    EVENTS.clear()
    return await zc.Supervisor.start_link([ledgers])


async def start(body):
    BODIES[:] = [body]
    return await ledgers["a"].settle.start()


async def held():
    await asyncio.sleep(100)
    [job] = await ledgers["a"].settle.list()
    assert job.status == "waiting" and job.wake_ms is None
    return job


def book_open_payments(book, payments, **options):
    """Return the body of a job whose step fails once, after its first payment."""

    async def book_all(ledger):
        EVENTS.append("try")
        while payments:
            await book(ledger)(payments[0])
            del payments[0]
            if not zc.current_job().retry:
                raise ConnectionError

    return lambda ledger: zc.step("book", book_all, ledger, retries=3, **options)


CALLS = {
    "automatic key": (lambda _: ledgers["b"].book, "b"),
    "explicit key": (lambda _: ledgers["b"].book.once("invoice"), "b"),
    "own worker": (lambda ledger: ledger.book, "a"),
    "own worker with a key": (lambda ledger: ledger.book.once("invoice"), "a"),
    "cast to the own worker": (lambda ledger: ledger.tip.enqueue, "a"),
}


@pytest.mark.parametrize(("book", "key"), CALLS.values(), ids=CALLS)
@pytest.mark.parametrize(("decision", "entries"), [("accept", [10]), ("retry", [10, 25])])
async def test_job_is_held_until_the_decision(book, key, decision, entries, caplog):
    job_id = await start(book_open_payments(book, [10, 25]))
    job = await held()
    assert job.problem.endswith("(25)") and "'book' has run again" in caplog.text and "(25)" not in caplog.text
    await asyncio.sleep(10_000)  # its worker sleeps, and starts again
    assert await held() == job and EVENTS == ["try", "try"] and await ledgers[key].read() == [10]
    assert await getattr(ledgers["a"].settle, decision)(job_id)
    await ledgers["a"].settle.result(job_id)
    assert await ledgers[key].read() == entries and EVENTS == ["try"] * 3


@pytest.mark.parametrize(("decision", "entries"), [("accept", [10]), ("retry", [10, 25])])
async def test_call_of_a_durable_server_holds_the_job_too(decision, entries):
    server = await Server.start_link(name="x")
    job_id = await start(book_open_payments(lambda _: server.book.once("invoice"), [10, 25]))
    await held()
    await getattr(ledgers["a"].settle, decision)(job_id)
    await ledgers["a"].settle.result(job_id)
    assert await server.read() == entries and EVENTS == ["try"] * 3


async def test_each_retry_decides_on_one_call_and_every_payment_counts_once():
    payments = [10, 20, 30, 40]

    async def book_all():
        while payments:
            await ledgers["b"].book(payments[0])
            if payments.pop(0) == 20:
                raise ConnectionError

    job_id = await start(lambda _: zc.step("book", book_all, retries=1))
    for cents in (30, 40, 40):  # the keys of 10 and of 20, and then the new key of 30
        assert (await held()).problem.endswith(f"book({cents})")
        await ledgers["a"].settle.retry(job_id)
    await ledgers["a"].settle.result(job_id)
    assert await ledgers["b"].read() == [10, 20, 30, 40] and not EVENTS


async def test_first_arguments_still_count_once_after_a_retry():
    amounts = [10, 25, 10]

    async def book():
        await ledgers["b"].book(amounts.pop(0))
        assert zc.current_job().retry

    job_id = await start(lambda _: zc.step("book", book, retries=1))
    await held()
    await ledgers["a"].settle.retry(job_id)
    await ledgers["a"].settle.result(job_id)
    assert await ledgers["b"].read() == [10]


async def test_acceptance_returns_the_first_reply_and_covers_one_try():
    clock = count()

    async def book():
        reply = await ledgers["b"].book(10, at=next(clock))
        assert zc.current_job().retry == 2
        return reply

    job_id = await start(lambda _: zc.step("book", book, retries=2))
    for _ in range(2):
        await held()
        assert await ledgers["a"].settle.accept()
    assert await ledgers["a"].settle.result(job_id) == 1 and await ledgers["b"].read() == [10]


async def test_step_that_was_cut_off_is_held_and_later_steps_get_the_error(supervisor):
    clock = count()

    async def book():
        await ledgers["b"].book.once("invoice")(10, at=next(clock))
        if zc.current_job().attempt == 1:
            await zc.forever()

    async def body(_):
        await zc.step("book", book)
        await zc.step("book again", ledgers["b"].book.once("invoice"), 25)

    job_id = await start(body)
    await asyncio.sleep(1)
    await zc.stop(supervisor)
    await zc.Supervisor.start_link([ledgers])
    await held()
    await ledgers["a"].settle.accept()
    await ledgers["a"].settle.result(job_id)
    assert EVENTS == ["compensated for KeyReused"] and await ledgers["b"].read() == [10]


@pytest.mark.parametrize("sleep_s", [0, 10_000], ids=["first attempt", "after a suspension"])
async def test_first_run_of_a_step_gets_the_error(sleep_s):
    async def body(_):
        await zc.sleep("nap", sleep_s)
        await zc.step("book", ledgers["b"].book.once("invoice"), 25)

    await ledgers["b"].book.once("invoice")(10)
    await ledgers["a"].settle.result(await start(body))
    assert EVENTS == ["compensated for KeyReused"]


async def test_error_that_a_method_passes_on_holds_no_job():
    await ledgers["b"].book.once("inner")(10)
    await ledgers["a"].settle.result(await start(lambda _: zc.step("pass", ledgers["c"].pass_on, 25, retries=1)))
    assert EVENTS == ["compensated for KeyReused"]


async def test_timeout_of_the_held_step_does_not_fail_it_while_another_step_finishes():
    booking = book_open_payments(lambda _: ledgers["b"].book, [10, 25], timeout_s=1, retry_on=ConnectionError)
    job_id = await start(lambda ledger: asyncio.gather(booking(ledger), zc.step("slow", asyncio.sleep, 10)))
    await held()
    await ledgers["a"].settle.retry(job_id)
    await ledgers["a"].settle.result(job_id)
    assert await ledgers["b"].read() == [10, 25] and EVENTS == ["try"] * 3


async def test_held_job_takes_no_from_step_and_can_be_cancelled():
    job_id = await start(book_open_payments(lambda _: ledgers["b"].book, [10, 25]))
    job = await held()
    with pytest.raises(zc.UsageError, match="from_step is for a failed job"):
        await ledgers["a"].settle.retry(job_id, from_step="book")
    assert await held() == job
    await ledgers["a"].settle.cancel(job_id)
    assert await ledgers["a"].settle.list() == []


def test_hold_is_void_once_an_earlier_release_has_resumed_the_job():
    job = Job.start({}, "id", "settle", 0)
    job.hold_call("problem", ReusedKey("call", 1))
    assert JobRecord(zc.decode(encode(job._fields))).reused_key == ("call", 1)
    job.resume(0)
    job.hold("another problem", 0, 0)
    assert job.reused_key is None
