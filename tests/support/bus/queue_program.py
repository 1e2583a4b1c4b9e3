"""A program of the campaign of stored queues. It enqueues, is a member of each queue, and obeys the lines of its input.

    produce, rest    begin and end its stream of messages
    hold, release    its functions do not return in between
    fill             enqueue as many messages as it can run at a time
    clock SECONDS    set the error of its wall clock
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
from collections.abc import Callable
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
        true_ns = time.time_ns
        time.time_ns = lambda: true_ns() + self._clock_error_s * 10**9
        time.time = lambda: time.time_ns() / 10**9

    def run_blocking(self) -> None:
        with zc.Bus("campaign") as bus:
            for queue in CONCURRENCY:
                bus.consume("work.*", partial(self._work, queue), **_options_of(queue))
            threading.Thread(target=self._obey, args=[bus.enqueue], daemon=True).start()
            bus.wait()

    async def run_async(self) -> None:
        def enqueue(*arguments: Any, **options: Any) -> str:
            return asyncio.run_coroutine_threadsafe(bus.enqueue(*arguments, **options), loop).result()

        loop = asyncio.get_running_loop()
        async with zc.AsyncBus("campaign") as bus:
            for queue in CONCURRENCY:
                await bus.consume("work.*", partial(self._work_async, queue), **_options_of(queue))
            threading.Thread(target=self._obey, args=[enqueue], daemon=True).start()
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

    def _obey(self, enqueue: Callable[..., str]) -> None:
        for line in sys.stdin:
            match line.split():
                case ["produce"]:
                    self._is_resting.clear()
                    self._producers = [threading.Thread(target=self._produce, args=[enqueue, each]) for each in OPTIONS]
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
                        self._put(enqueue, {})
                case ["clock", seconds]:
                    self._clock_error_s = int(seconds)
            print("done", flush=True)

    def _produce(self, enqueue: Callable[..., str], options: dict[str, Any]) -> None:
        while not self._is_resting.wait(self._random.uniform(0, PAUSE_S_MAX)):
            self._put(enqueue, options)

    def _put(self, enqueue: Callable[..., str], options: dict[str, Any]) -> None:
        message_id = f"{self._name}-{next(self._numbers)}"
        self._note("enqueuing", message_id)
        try:
            enqueue("work.new", self._random.random() < RAISING_SHARE, id=message_id, **options)
        except zc.EnqueueError as error:
            self._note("uncertain" if error.may_be_stored else "refused", message_id)
        else:
            self._note("confirmed", message_id)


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
