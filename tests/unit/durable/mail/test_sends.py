"""``on_commit`` and ``enqueue`` on one node: what is sent, what is refused at the send, and when it is handled."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, ClassVar

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, only_without_shards
from zmqcluster.durable.commit.store_requests import RETRY_S_MAX
from zmqcluster.durable.mail import enqueuer
from zmqcluster.durable.workers import waker
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.tools.monitoring.metrics import METRICS

pytestmark = both_layouts

SCRIPTS: list[Callable[[], Any]] = []


class Purse(zc.GenServer, durable="test purses"):
    entries: tuple[Any, ...] = ()

    @zc.call
    def put(self, entry: Any, *, times: int = 1) -> None:
        self.entries += (entry,) * times

    @zc.cast
    def note(self, entry: Any) -> None:
        self.entries += (entry,)

    @zc.call(raises=ValueError)
    def decline(self) -> None:
        raise ValueError("declined")

    @zc.call
    def read(self) -> tuple[Any, ...]:
        return self.entries

    @zc.call(raises=(zc.UsageError, zc.ConfigError, zc.EncodeError, zc.InboxFull))
    async def perform(self) -> None:
        if asyncio.iscoroutine(result := SCRIPTS.pop()()):
            await result


class Gate(zc.GenServer, durable="test gates"):
    is_shut: ClassVar = True
    count: int = 0

    def init(self) -> None:
        if self.is_shut:
            raise RuntimeError("shut")

    @zc.cast
    def enter(self) -> None:
        self.count += 1


class FailingStore(MemoryStore):
    """Commits while ``loses_answers``, and does nothing while ``is_away``."""

    loses_answers = is_away = False

    async def save(self, changes: list[Change]) -> list[bool]:
        if self.is_away:
            raise ConnectionError("away")
        accepted = await super().save(changes)
        if self.loses_answers:
            raise ConnectionError("lost")
        return accepted

    async def load(self, keys: list[Key]) -> list[Saved]:
        if self.is_away:
            raise ConnectionError("away")
        return await super().load(keys)

    def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        if self.is_away:
            raise ConnectionError("away")
        return super().inboxes(kind, until_ms)


purses, gates = zc.Workers(Purse), zc.Workers(Gate)


async def start(node: zc.Node, store: Any = None) -> Any:
    node.store = store or MemoryStore(delay_s=0.001)
    await zc.Supervisor.start_link([purses])
    await asyncio.sleep(0.5)  # the first scan is over, and the next one is 4.5 s away
    return node.store


async def in_handler(script: Callable[[], Any]) -> None:
    SCRIPTS.append(script)
    await purses["a"].perform()


async def test_letters_reach_a_sleeping_worker_and_their_sender_without_a_scan(node: zc.Node) -> None:
    def send() -> None:
        purses["b"].put.on_commit(1, times=2)
        purses["b"].note.on_commit(2)
        purses["a"].note.on_commit("self")

    store = await start(node)
    await in_handler(send)
    await purses["c"].note.enqueue(3)
    await asyncio.sleep(0.1)
    assert store.mail_table.letters() == []
    assert [await purses[key].read() for key in "abc"] == [("self",), (1, 1, 2), (3,)]


def metric(name: str) -> dict[str, Any]:
    (found,) = (each for each in METRICS if each.name == f"zmqcluster_letters_{name}")
    return {labels[0]: value for labels, value in found.read(zc.node())}


async def awaits_on_commit() -> None:
    await purses["b"].put.on_commit(1)  # type: ignore[misc,func-returns-value]


@pytest.mark.parametrize(
    ("script", "error", "text"),
    [
        (lambda: purses["b"].put.on_commit(), zc.UsageError, "Purse.put: missing a required argument: 'entry'"),
        (lambda: purses["b"].note.on_commit(1, count=2), zc.UsageError, "unexpected keyword argument 'count'"),
        (lambda: purses["b"].put.on_commit(lambda: 1), zc.EncodeError, "function"),
        (lambda: purses["b"].put.on_commit(bytes(2**24)), zc.EncodeError, "limit"),
        (lambda: purses["b"].put.once("k").on_commit(1), zc.UsageError, "remove once"),
        (lambda: purses["b"].put.enqueue(1), zc.UsageError, "Write worker.put.on_commit"),
        (lambda: purses["b\0"].put.on_commit(1), zc.ConfigError, "without NUL"),
        (lambda: purses["\ud800"].put.on_commit(1), zc.ConfigError, "UTF-8"),
        (lambda: purses["b" * 2001].put.on_commit(1), zc.ConfigError, "2000 bytes"),
        (awaits_on_commit, zc.UsageError, "remove the await"),
    ],
)
async def test_a_mistake_in_a_handler_raises_at_the_send(node: zc.Node, script: Any, error: Any, text: str) -> None:
    store = await start(node)
    with pytest.raises(error, match=text):
        await in_handler(script)
    await asyncio.sleep(0.1)
    assert store.mail_table.letters() == [] and await purses["b"].read() == ()


@pytest.mark.parametrize("delay_s", [-1, float("nan"), float("inf"), "5", None, True])
def test_a_delay_is_a_number_of_seconds(delay_s: Any) -> None:
    for send in (purses["b"].put.on_commit, purses["b"].note.enqueue):
        with pytest.raises(zc.ConfigError, match="a delay is"):
            send.after(delay_s)


async def test_sends_say_where_they_belong(node: zc.Node) -> None:
    node.store = MemoryStore()
    with pytest.raises(zc.UsageError, match=r"await worker\.put\.enqueue"):
        purses["b"].put.on_commit(1)
    plain = await Purse.start_link(name="plain")
    for method in (plain.put, plain.note):
        for name in ("on_commit", "enqueue"):
            with pytest.raises(AttributeError, match=f"{name} needs a worker"):
                getattr(method, name)
    SCRIPTS.append(lambda: purses["b"].put.on_commit(1))
    with pytest.raises(zc.UsageError, match="no Workers of 'test purses' run on this node"):
        await plain.perform()


async def test_a_store_without_mail_refuses_both_sends(node: zc.Node) -> None:
    store = MemoryStore()
    store.present_stage = Stage.NO_ROWS
    await start(node, store)
    with pytest.raises(zc.ConfigError, match="use SQLite or PostgreSQL"):
        await purses["b"].put.enqueue(1)
    with pytest.raises(zc.ConfigError, match="use SQLite or PostgreSQL"):
        await in_handler(lambda: purses["b"].put.on_commit(1))


@pytest.mark.parametrize(("delay_s", "late_s"), [(2.0, 0.1), (400.0, 5.1)])
async def test_a_delayed_letter_is_handled_when_it_is_due(node: zc.Node, delay_s: float, late_s: float) -> None:
    store = await start(node)
    await in_handler(lambda: purses["b"].put.on_commit.after(delay_s)(1))
    await purses["c"].put.enqueue.after(delay_s)(2)
    await asyncio.sleep(delay_s - 0.1)
    assert len(store.mail_table.letters()) == 2
    await asyncio.sleep(0.1 + late_s)
    assert store.mail_table.letters() == []
    assert (await purses["b"].read(), await purses["c"].read()) == ((1,), (2,))


async def test_enqueued_letters_share_commits_and_keep_their_order(node: zc.Node) -> None:
    store = await start(node)
    await asyncio.gather(*(gates["x"].enter.enqueue() for _ in range(1_500)))
    assert store.commits_count == 2
    await asyncio.gather(*(purses["b"].put.enqueue.once(str(number % 20))(number % 20) for number in range(30)))
    await asyncio.sleep(1)
    assert await purses["b"].read() == tuple(range(20))
    assert metric("sent_total") == {"test gates": 1_500, "test purses": 30}


async def test_a_lost_answer_inserts_no_letter_again_that_is_consumed(node: zc.Node) -> None:
    store = await start(node, FailingStore())
    store.loses_answers = True
    with pytest.raises(zc.CallTimeout, match=r"may still run.*lost") as raised:
        await purses["b"].put.enqueue.within(1.0)(1)
    assert "enqueue.once(key)" in raised.value.__notes__[0]
    (letter,) = store.mail_table.letters()
    await store.replace_letter(letter, None)  # as a worker of another node does
    store.loses_answers = False
    await purses["b"].put.enqueue(2)
    await asyncio.sleep(6)
    assert await purses["b"].read() == (2,)


async def test_enqueue_refuses_when_too_much_waits_for_the_store(node: zc.Node, monkeypatch: Any) -> None:
    monkeypatch.setattr(enqueuer, "WAITING_BYTES_MAX", 100_000)
    store = await start(node, FailingStore())
    store.is_away = True
    sends = [asyncio.ensure_future(purses["b"].put.enqueue.within(None)(number)) for number in range(200)]
    await asyncio.sleep(1)
    store.is_away = False
    results = await asyncio.gather(*sends, return_exceptions=True)
    assert {type(result) for result in results} == {type(None), zc.Overloaded}
    await asyncio.sleep(1)
    assert await purses["b"].read() == tuple(number for number, result in enumerate(results) if result is None)


async def test_a_full_inbox_refuses_until_its_worker_starts(node: zc.Node, monkeypatch: Any, caplog: Any) -> None:
    monkeypatch.setattr(waker, "INBOX_MAX", 50)
    await start(node)
    await zc.Supervisor.start_link([gates])
    with pytest.raises(zc.InboxFull, match="test gates 'x'"):
        for _ in range(60):
            await gates["x"].enter.enqueue()
    with pytest.raises(zc.InboxFull):
        await in_handler(lambda: gates["x"].enter.on_commit())
    await asyncio.sleep(20)
    assert caplog.text.count("letters wait in the store") == 1
    assert metric("waiting")["test gates"] == metric("sent_total")["test gates"] >= 50
    monkeypatch.setattr(Gate, "is_shut", False)
    await asyncio.sleep(3)
    assert metric("waiting")["test gates"] == 0
    await gates["x"].enter.enqueue()


@only_without_shards
async def test_the_scan_makes_up_for_hints_beyond_the_bound(node: zc.Node, monkeypatch: Any) -> None:
    monkeypatch.setattr(waker, "HINTS_MAX", 4)
    monkeypatch.setattr(waker, "HINTS_AT_ONCE", 3)
    monkeypatch.setattr("zmqcluster.durable.workers.api.WOKEN_MAX", 2)
    store = await start(node)
    await asyncio.gather(*(purses[str(number)].put.enqueue(1) for number in range(7)))
    await asyncio.sleep(1)
    assert len(store.mail_table.letters()) == 3
    await asyncio.sleep(5)
    assert store.mail_table.letters() == []


@pytest.mark.parametrize("outage_s", [3, 21, 101])
async def test_a_letter_is_handled_when_an_outage_ends(node: zc.Node, outage_s: float) -> None:
    store = await start(node, FailingStore())
    await purses["b"].put.enqueue.after(1)(1)
    store.is_away = True
    await asyncio.sleep(outage_s)
    store.is_away = False
    await asyncio.sleep(RETRY_S_MAX + 0.1)  # the longest pause of the state writer
    assert store.mail_table.letters() == []


async def test_a_refused_letter_of_enqueue_is_parked_and_counted(node: zc.Node) -> None:
    store = await start(node)
    await purses["b"].decline.enqueue()
    await asyncio.sleep(6)
    assert [letter.due_ms for letter in store.mail_table.letters()] == [None]
    assert (metric("parked_total"), metric("waiting")) == ({"test purses": 1}, {"test purses": 0})


async def test_a_forgotten_await_of_enqueue_warns(node: zc.Node) -> None:
    with pytest.warns(RuntimeWarning, match=r"Enqueue.__call__' was never awaited"):
        purses["b"].put.enqueue(1)  # type: ignore[unused-coroutine]
