"""A program of the campaign of stored queues. It enqueues, is a member of each queue, and obeys the lines of its input.

    produce, rest    begin and end its streams of messages. One of them also enqueues in bulk, delays and cancels
    hold, release    its functions do not return in between
    fill             enqueue as many messages as it can run at a time
    clock SECONDS    set the error of its wall clock
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import zmqcluster as zc
from tests.support.bus.queue_journal import CONCURRENCY, ORDERED, QueueEvent, append_event

PAUSE_S_MAX = 1.6  # between two messages of one kind
WORK_S_MAX = 0.04
RAISING_SHARE = 0.02
# The first kind outlasts each fault. The second gives up, and expires while it waits.
OPTIONS = [{"timeout_s": None}, {"timeout_s": 1, "keep_s": 0}]


class PlannedFailure(Exception):
    pass


class QueueProgram:
    def __init__(self, name: str, journal: Path, seed: int) -> None:
        self._name = name
        self._journal = journal
        self._random = Random(f"{seed} {name}")
        self._numbers = count()
        self._is_resting = threading.Event()
        self._is_released = threading.Event()
        self._is_released.set()
        self._producers: list[threading.Thread] = []
        self._clock_error_s = 0
        self._clock_lock = threading.Lock()
        self._bus: Any = None
        self._result_of: Callable[[Any], Any] = lambda result: result  # of a call of the Bus
        true_ns = time.time_ns
        time.time_ns = lambda: true_ns() + self._clock_error_s * 10**9
        time.time = lambda: time.time_ns() / 10**9

    def run_blocking(self) -> None:
        with zc.Bus("campaign") as bus:
            for queue in CONCURRENCY:
                bus.consume("work.*", partial(self._work, queue), **_options_of(queue))
            self._bus = bus
            threading.Thread(target=self._obey, daemon=True).start()
            bus.wait()

    async def run_async(self) -> None:
        loop = asyncio.get_running_loop()
        self._result_of = lambda call: asyncio.run_coroutine_threadsafe(call, loop).result()
        async with zc.AsyncBus("campaign") as bus:
            for queue in CONCURRENCY:
                await bus.consume("work.*", partial(self._work_async, queue), **_options_of(queue))
            self._bus = bus
            threading.Thread(target=self._obey, daemon=True).start()
            await bus.wait()

    def _note(self, *fields: Any) -> None:
        append_event(self._journal, QueueEvent(self._name, *fields))

    def _work(self, queue: str, message: zc.Message[bool]) -> None:
        self._note("began", message.id, queue, message.tries)
        time.sleep(self._random.uniform(0, WORK_S_MAX))
        self._is_released.wait()
        self._end_work(queue, message)

    async def _work_async(self, queue: str, message: zc.Message[bool]) -> None:
        self._note("began", message.id, queue, message.tries)
        await asyncio.sleep(self._random.uniform(0, WORK_S_MAX))
        await asyncio.to_thread(self._is_released.wait)
        self._end_work(queue, message)

    def _end_work(self, queue: str, message: zc.Message[bool]) -> None:
        raises = message.value and message.tries == 1
        self._note("raised" if raises else "returned", message.id, queue, message.tries)
        if raises:
            raise PlannedFailure

    def _obey(self) -> None:
        for line in sys.stdin:
            match line.split():
                case ["produce"]:
                    self._is_resting.clear()
                    steps = [*(partial(self._put, **each) for each in OPTIONS), self._use_other_operations]
                    self._producers = [threading.Thread(target=self._produce, args=[each]) for each in steps]
                    for producer in self._producers:
                        producer.start()
                case ["rest"]:
                    self._is_resting.set()
                    for producer in self._producers:
                        producer.join()
                case ["hold"]:
                    self._is_released.clear()
                case ["release"]:
                    self._is_released.set()
                case ["fill"]:
                    for _ in range(CONCURRENCY["workers"]):
                        self._put()
                case ["clock", seconds]:
                    with self._clock_lock:
                        self._clock_error_s = int(seconds)
            print("done", flush=True)

    def _produce(self, step: Callable[[], object]) -> None:
        while not self._is_resting.wait(self._random.uniform(0, PAUSE_S_MAX)):
            step()

    def _use_other_operations(self) -> None:
        with self._clock_lock:  # on SQLite, a delay that begins while the clock is two days ahead would last so long
            is_store_wrong = self._clock_error_s and "://" not in os.environ["ZMQCLUSTER_STORE"]
            delay_s = 0 if is_store_wrong else self._random.choice([0, 0.01, 0.5])
            first, *_ = self._put(self._random.choice([1, 3]), delay_s=delay_s, timeout_s=None)
        self._note("cancelling", first, "workers")
        with suppress(zc.NoConnectionError):
            is_cancelled = self._result_of(self._bus.stored_queue("workers").cancel(first))
            self._note("cancelled" if is_cancelled else "spared", first, "workers")

    def _put(self, messages_count: int = 1, **options: Any) -> list[str]:
        ids = [f"{self._name}-{next(self._numbers)}" for _ in range(messages_count)]
        values = [self._random.random() < RAISING_SHARE for _ in ids]
        for each in ids:
            self._note("delaying" if options.get("delay_s") else "enqueuing", each)
        outcome = "confirmed"
        try:
            if messages_count == 1:
                self._result_of(self._bus.enqueue("work.new", values[0], id=ids[0], **options))
            else:
                self._result_of(self._bus.enqueue_many("work.new", values, ids=ids, **options))
        except zc.EnqueueError as error:
            outcome = "uncertain" if error.may_be_stored else "refused"
        for each in ids:
            self._note(outcome, each)
        return ids


def _options_of(queue: str) -> dict[str, Any]:
    return {"queue": queue, "concurrency": CONCURRENCY[queue], "ordered": queue == ORDERED}


def _is_unplanned(record: logging.LogRecord) -> bool:
    return not (record.exc_info and record.exc_info[0] is PlannedFailure)


def run_program(name: str, journal: Path, seed: int, is_async: bool) -> None:
    logging.basicConfig(format=f"%(asctime)s {name} %(message)s")
    logging.getLogger("zmqcluster.bus").addFilter(_is_unplanned)
    program = QueueProgram(name, journal, seed)
    if is_async:
        asyncio.run(program.run_async())
    else:
        program.run_blocking()
