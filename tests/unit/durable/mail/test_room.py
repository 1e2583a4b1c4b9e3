"""A letter waits for what is full for now, and its sender is refused what can never fit."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.durable.jobs import host
from zmqcluster.durable.jobs.row_format import VALUE_BYTES_MAX
from zmqcluster.durable.mail.letter import describe
from zmqcluster.errors import LinkBusy, MailboxFull, RemoteBusy, TooManyCallbacks

errors = []  # that ``note`` raises next
done = []
returned = []


class Yard(zc.GenServer, durable="crowded yards"):
    max_delivery_attempts = 2
    notes: list[int] = []

    @zc.job
    async def work(yard, number):
        await zc.wait("go")
        done.append(number)

    @zc.cast
    def plain(self, number):
        self.work.start(number)

    @zc.cast
    async def changing(self, number):
        self.notes.append(number)
        await asyncio.sleep(0)
        self.work.start(number)

    @zc.cast
    def too_many(self):
        for number in range(3):
            self.work.start(number)

    @zc.cast
    def note(self, number):
        if errors:
            raise errors.pop()
        self.notes.append(number)

    @zc.call(raises=(zc.EncodeError, zc.ConfigError))
    def relay(self, command, *arguments):
        getattr(yards["a"].work, command).on_commit(*arguments)

    @zc.call(raises=zc.TooManyJobs)
    def order(self, number, is_noted=False):
        if is_noted:
            self.notes.append(number)
        self.work.start(number)

    @zc.call
    def place(self, is_noted):
        yards["a"].order.on_commit(2, is_noted)
        yards["a"].work.start.on_commit(3)

    def handle_undelivered(self, undelivered):
        returned.append((undelivered.method, type(undelivered.error)))

    @zc.call
    def read(self):
        return self.notes


yards = zc.Workers(Yard)


@pytest.fixture
async def yard(node, monkeypatch):
    monkeypatch.setattr(host, "JOBS_MAX", 2)
    errors.clear()
    done.clear()
    returned.clear()
    await zc.Supervisor.start_link([yards])
    return yards["a"]


async def letters():
    return [describe(each) async for each in zc.node().store.letters()]


@pytest.mark.parametrize("route", ["start", "once", "plain", "changing", "order"])
async def test_starts_wait_in_order_until_another_sender_makes_room(yard, caplog, route):
    for number in range(4):
        send = yard.work.start.enqueue if route in ("start", "once") else getattr(yard, route).enqueue
        await (send.once(str(number)) if route == "once" else send)(number)
    await asyncio.sleep(200)
    first, second = await letters()
    assert (first.status, first.attempts, second.status) == ("retrying", 0, "pending")
    assert "TooManyJobs" in first.problem and "waits for room" in caplog.text

    await yards["other"].relay("signal", "go")
    await asyncio.sleep(36)
    assert await letters() == []
    assert await yard.work.signal("go")
    await asyncio.sleep(1)
    assert done == [0, 1, 2, 3]
    assert await yard.read() == (done if route == "changing" else [])


@pytest.mark.parametrize(
    "error",
    [
        zc.InboxFull("crowded yards", "other", 1),
        zc.Overloaded("a server", 1, 1, "it is slow"),
        MailboxFull("a server", 1),
        LinkBusy("a node", "it is slow"),
        RemoteBusy("a node", 1),
        TooManyCallbacks(1),
    ],
    ids=lambda error: type(error).__name__,
)
async def test_a_full_queue_uses_up_no_attempt(yard, error):
    errors.extend([error, error, ValueError("a real failure"), error, error])
    await yard.note.enqueue(1)
    await yard.note.enqueue(2)
    await asyncio.sleep(60)
    assert await yard.read() == [1, 2]


@pytest.mark.parametrize("is_noted", [False, True])
async def test_a_worker_gets_back_what_the_method_declares_but_its_start_of_a_job_waits(yard, is_noted):
    for number in range(2):
        await yard.order(number)
    await yards["other"].place(is_noted)
    await asyncio.sleep(10)
    assert returned == [("order", zc.TooManyJobs)]
    assert [(each.method, each.status) for each in await letters()] == [("work.start", "retrying")]
    assert await yard.read() == []


async def test_a_handler_that_is_its_own_obstacle_does_not_wait(yard):
    errors.extend([zc.InboxFull("crowded yards", "a", 1)] * 2)
    await yard.note.enqueue(1)
    await yard.too_many.enqueue()
    await asyncio.sleep(60)
    assert [each.status for each in await letters()] == ["parked"] * 2


@pytest.mark.parametrize(
    ("command", "arguments", "error"),
    [
        ("start", (bytes(VALUE_BYTES_MAX),), zc.EncodeError),
        ("signal", ("go", bytes(VALUE_BYTES_MAX)), zc.EncodeError),
        ("signal", ("",), zc.ConfigError),
        ("cancel", (7,), zc.ConfigError),
    ],
    ids=["arguments", "value", "name", "id"],
)
async def test_the_sender_is_refused_what_no_job_could_take(yard, command, arguments, error):
    with pytest.raises(error):
        await getattr(yard.work, command).enqueue(*arguments)
    with pytest.raises(error):
        await yards["other"].relay(command, *arguments)
    assert await letters() == []
