"""Commits in quick succession share a wake-up of the node's loop, and a program cannot tell."""

import asyncio
import queue
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

import zmqcluster as zc
from zmqcluster.bus.stored_queues import appender, group_commit, planner
from zmqcluster.bus.stored_queues.group_commit import GroupCommit

WITHIN_S = 60
NEVER_S = 3600


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    monkeypatch.setattr(group_commit, "INTERVAL_S", NEVER_S)
    return str(tmp_path / "docs.db")


@pytest.fixture
def bus(store):
    """It has announced the value 0, so it defers all further commits."""
    with zc.Bus("docs", store=store) as bus:
        bus.enqueue("t", 0)
        yield bus


@pytest.fixture
def never_pauses(monkeypatch):
    monkeypatch.setattr(appender, "PAUSE_S_MIN", NEVER_S)


@contextmanager
def blocked_loop(bus):
    is_blocked, may_continue = threading.Event(), threading.Event()
    bus._lifetime.attachment().portal.call_soon(lambda: (is_blocked.set(), may_continue.wait(WITHIN_S)))
    is_blocked.wait()
    try:
        yield
    finally:
        may_continue.set()


def history(bus, count):
    with bus.subscribe("t", past_s=NEVER_S) as messages:
        return [messages.get(WITHIN_S).value for _ in range(count)]


def await_stored(store, count):
    until_s = time.monotonic() + WITHIN_S
    with closing(sqlite3.connect(f"file:{store}?mode=ro", uri=True, timeout=WITHIN_S)) as connection:
        while (found := connection.execute("SELECT count(*) FROM zmqcluster_messages").fetchall()) != [(count,)]:
            assert time.monotonic() < until_s, found
            time.sleep(0.01)


def test_later_publication_does_not_overtake_a_copy(never_pauses, bus):
    bus.enqueue("t", 1)
    bus.publish("t", 2)
    bus.enqueue("t", 3)
    bus.enqueue("t", 4)
    assert history(bus, 5) == [0, 1, 2, 3, 4]


def test_copy_does_not_overtake_an_earlier_publication(never_pauses, bus, store):
    def publish_and_enqueue():
        bus.enqueue("t", 1)
        bus.publish("t", 2)
        bus.enqueue("t", 3)
        bus.publish("t", 4)

    with ThreadPoolExecutor(1) as thread:
        with blocked_loop(bus):
            done = thread.submit(publish_and_enqueue)
            await_stored(store, 3)
        done.result()
    assert history(bus, 5) == [0, 1, 2, 3, 4]


def test_copy_does_not_overtake_a_publication_that_arrived_during_a_flush(bus, monkeypatch):
    is_flushing, is_committed = threading.Event(), threading.Event()
    announce_soon = group_commit.Announcer.announce_soon
    monkeypatch.setattr(
        group_commit.Announcer, "announce_soon", lambda *each: (announce_soon(*each), is_committed.set())
    )
    bus._lifetime.attachment().outbox.put(lambda: (is_flushing.set(), is_committed.wait(WITHIN_S)))
    is_flushing.wait()
    bus.publish("t", 1)
    bus.enqueue("t", 2)
    assert history(bus, 3) == [0, 1, 2]


def test_copy_does_not_overtake_one_that_could_not_be_deferred(never_pauses, bus, store):
    large = bytes(group_commit.DEFERRED_BYTES_MAX)
    with ThreadPoolExecutor(2) as threads, blocked_loop(bus):
        bus.enqueue("t", 1)
        for count, value in enumerate([large, 3], start=3):
            threads.submit(bus.enqueue, "t", value)
            await_stored(store, count)
    assert history(bus, 4) == [0, 1, large, 3]


def test_publication_of_another_bus_does_not_overtake_a_copy(never_pauses, bus, store):
    with zc.Bus("docs", store=store) as other:
        other.publish("t", 1, retain=True)  # which waits until it is routed
        bus.enqueue("t", 2)
        other.publish("t", 3)
    assert history(bus, 4) == [0, 1, 2, 3]


def test_later_subscription_gets_no_earlier_copy(never_pauses, bus):
    bus.enqueue("t", 1)
    with bus.subscribe("t") as messages:
        bus.enqueue("t", 2)
        assert messages.get(0).value == 2


def test_consumer_is_woken_when_the_producer_pauses(bus, monkeypatch):
    monkeypatch.setattr(planner, "HEARTBEAT_S", NEVER_S)  # so only a wake-up leads to a fetch
    values = queue.SimpleQueue()
    bus.consume("t", lambda message: values.put(message.value), queue="q")
    assert values.get(timeout=WITHIN_S) == 0
    for number in range(1, 20):
        bus.enqueue("t", number)
        assert values.get(timeout=WITHIN_S) == number


@pytest.mark.parametrize(("size_bytes", "count_max"), [(1, 3), (group_commit.DEFERRED_BYTES_MAX, 1)])
def test_producer_waits_for_a_loop_that_lags_behind(bus, store, monkeypatch, size_bytes, count_max):
    monkeypatch.setattr(group_commit, "DEFERRED_MAX", 3)
    returned = []

    def produce():
        for _ in range(10):
            returned.append(bus.enqueue("t", bytes(size_bytes), timeout_s=None))

    with ThreadPoolExecutor(1) as thread:
        with blocked_loop(bus):
            done = thread.submit(produce)
            await_stored(store, 1 + count_max + 1)
            assert len(returned) == count_max
        done.result()
    assert history(bus, 11)[1:] == [bytes(size_bytes)] * 10


def test_tasks_of_one_turn_share_a_commit(store, monkeypatch):
    counts = []
    on_committed = GroupCommit.on_committed

    def count(commit, appended):
        counts.append(len(commit.sent))
        return on_committed(commit, appended)

    async def main():
        async with zc.AsyncBus("docs", store=store) as bus:
            await bus.enqueue("t", 0)
            monkeypatch.setattr(GroupCommit, "on_committed", count)
            await asyncio.gather(*(bus.enqueue("t", number) for number in range(100)))

    asyncio.run(main())
    assert counts == [100]


def test_thread_that_is_still_awake_does_not_take_a_part_of_a_turn(store, monkeypatch):
    counts = []
    may_continue, has_looked = threading.Event(), threading.Event()
    commit_in_thread, wait_for_signal = appender.Appender._commit_in_thread, appender.Appender._wait_for_signal

    def commit_and_linger(self, commit):
        counts.append(len(commit.calls))
        commit_in_thread(self, commit)
        assert may_continue.wait(WITHIN_S)

    def note_and_wait(self):
        if counts:
            has_looked.set()
        wait_for_signal(self)

    async def let_thread_look():
        may_continue.set()
        assert has_looked.wait(WITHIN_S)

    async def main():
        async with zc.AsyncBus("docs", store=store) as bus:
            await bus.enqueue("t", 0)
            await asyncio.gather(bus.enqueue("t", 1), let_thread_look(), bus.enqueue("t", 2))

    monkeypatch.setattr(appender.Appender, "_commit_in_thread", commit_and_linger)
    monkeypatch.setattr(appender.Appender, "_wait_for_signal", note_and_wait)
    asyncio.run(main())
    assert counts == [1, 2]
