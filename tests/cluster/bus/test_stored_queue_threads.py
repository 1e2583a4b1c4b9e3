"""Eight threads share one Bus for stored queues. On a free-threaded Python, they run at the same time."""

import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import zmqcluster as zc

pytestmark = pytest.mark.cluster

THREADS_COUNT = 8
ROUNDS_COUNT = 5
MESSAGES_COUNT = 25  # of each thread in each round


def test_threads_that_consume_enqueue_and_stop_handle_each_message_once(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    handled = queue.SimpleQueue()
    start = threading.Barrier(THREADS_COUNT)

    def work(number):
        sent = {}
        start.wait()
        for _ in range(ROUNDS_COUNT):
            member = bus.consume("work.*", handled.put, queue="workers", concurrency=2)
            for index in range(MESSAGES_COUNT):
                sent[bus.enqueue(f"work.{number}", [number, index])] = [number, index]
            member.stop()
        return sent

    with zc.Bus("threads", store=str(tmp_path / "queues.db")) as bus, ThreadPoolExecutor(THREADS_COUNT) as pool:
        sent = {key: value for each in pool.map(work, range(THREADS_COUNT)) for key, value in each.items()}
        bus.consume("work.*", handled.put, queue="workers", concurrency=THREADS_COUNT)
        messages = [handled.get(timeout=60) for _ in range(THREADS_COUNT * ROUNDS_COUNT * MESSAGES_COUNT)]
    assert {message.id: message.value for message in messages} == sent
    assert {message.tries for message in messages} == {1}
    assert handled.empty()


def test_batch_script_does_not_count_as_a_node_that_has_found_no_peer(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    alone_s = queue.SimpleQueue()

    async def handle(_):
        alone_s.put(zc.node().alone_s)

    with zc.Bus("batch", store=str(tmp_path / "queues.db")) as bus:
        bus.enqueue("files", 1)
        bus.consume("files", handle, queue="converters")
        assert alone_s.get(timeout=60) == 0
