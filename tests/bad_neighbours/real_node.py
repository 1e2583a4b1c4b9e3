"""A node with SQLite that meets one culprit after the other: ``python -m tests.bad_neighbours.real_node NAME STORE``.

A culprit misbehaves until the bystander has been served and the log has named it, so no cell depends on a short time.
Only one that occupies the event loop stops as soon as it is named: nobody can be served before.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import resource
import sys
import threading
import time
from collections.abc import Callable
from functools import partial

import zmqcluster as zc
from tests.bad_neighbours.workers import PLACES, SHARED, Program, ask_bystander, culprits, scene

WITHIN_S = 60
THREADS_MAX = 4
COMPUTING_COUNT = 3
DESCRIPTORS_MAX = 256


class Log(logging.Handler):
    text = ""

    def emit(self, record: logging.LogRecord) -> None:
        self.text += self.format(record) + "\n"


log = Log()


class Trouble:
    """One culprit's behaviour in one place."""

    def __init__(self, key: str, place: str) -> None:
        self.key = key
        self.place = place
        self.has_begun = False
        self.is_over = threading.Event()
        self.served_rows = SHARED  # while it lasts
        self.cleanup = contextlib.ExitStack()

    async def act(self) -> None:
        raise NotImplementedError

    def is_named(self) -> bool:
        raise NotImplementedError


class Hangs(Trouble):
    """In a blocking call. A step takes every thread of the pool; handlers and ``init`` take the event loop."""

    async def act(self) -> None:
        self.has_begun = True
        if self.place == "step":
            self.served_rows = ("committer", "limit", "node")  # a step without a limit waits for one of the threads
            await asyncio.gather(*(asyncio.to_thread(self.wait_for_socket) for _ in range(THREADS_MAX)))
        else:
            self.wait_for_socket()

    def wait_for_socket(self) -> None:
        while not (self.is_over.is_set() if self.place == "step" else self.is_named()):
            time.sleep(0.01)

    def is_named(self) -> bool:
        return ("Hangs.wait_for_socket (4)" if self.place == "step" else "in wait_for_socket") in log.text


class Computes(Trouble):
    async def act(self) -> None:
        self.has_begun = True
        if self.place == "step":
            await asyncio.gather(*(asyncio.to_thread(self.render) for _ in range(COMPUTING_COUNT)))
        else:
            self.render()

    def render(self) -> None:
        while not (self.is_over.is_set() if self.place == "step" else self.is_named()):
            sum(range(100))

    def is_named(self) -> bool:
        if self.place != "step":
            return "in render" in log.text
        is_relieved = sys.getswitchinterval() < 0.001
        return is_relieved and "the step 'export' of the job " in log.text and f"culprits {self.key!r}" in log.text


class Forks(Trouble):
    """The child outlives the code that has forked it, with copies of the node's descriptors and locks."""

    async def act(self) -> None:
        if self.place == "step":
            await asyncio.to_thread(self.fork)
        else:
            self.fork()

    def fork(self) -> None:
        reading, writing = os.pipe()
        child = os.fork()
        if child == 0:
            os.close(writing)
            os.read(reading, 1)
            sys.exit()
        os.close(reading)
        self.cleanup.callback(self.check_exit, child)
        self.cleanup.callback(os.close, writing)
        self.has_begun = True

    def check_exit(self, child: int) -> None:
        assert os.waitpid(child, 0)[1] == 0, f"the child of {self.key} has failed"

    def is_named(self) -> bool:
        return True  # it harms nobody


class LeaksDescriptors(Trouble):
    async def act(self) -> None:
        self.has_begun = True
        while not self.is_over.is_set():
            self.cleanup.callback(os.close, os.open(os.devnull, os.O_RDONLY))

    def is_named(self) -> bool:
        return "Too many open files" in log.text and repr(self.key) in log.text


TROUBLES = {"hangs": Hangs, "computes": Computes, "forks": Forks, "leaks descriptors": LeaksDescriptors}


async def until(condition: Callable[[], bool], what: str) -> None:
    end_s = time.monotonic() + WITHIN_S
    while not condition():
        assert time.monotonic() < end_s, f"not within {WITHIN_S} s: {what}\n{log.text}"
        await asyncio.sleep(0.02)


def is_served(key: str, rows: tuple[str, ...]) -> bool:
    return all((row, key) in scene.served_s for row in rows)


def is_accounted_for(key: str) -> bool:
    has_failed = f"culprits {key!r}: the job export" in log.text and "kept for a retry" in log.text
    return (key, "letter") in scene.finished and ((key, "job") in scene.finished or has_failed)


async def run_column(trouble: Trouble) -> None:
    key = trouble.key
    log.text = ""
    scene.troubles[key, trouble.place] = trouble.act
    with trouble.cleanup:
        await culprits[key].export.start.enqueue(0, None)
        await culprits[key].take_letter.enqueue()
        await until(lambda: trouble.has_begun, f"{key} begins")
        await ask_bystander(key)
        await until(partial(is_served, key, trouble.served_rows), f"the bystander is served beside {key}")
        await until(trouble.is_named, f"the log names {key}")
        trouble.is_over.set()
    await until(partial(is_served, key, SHARED), f"the bystander is served after {key}")
    await until(partial(is_accounted_for, key), f"the letter and the job of {key} end")


async def main() -> None:
    await Program.start_link()
    passed = []
    for name, trouble in TROUBLES.items():
        for place in PLACES:
            key = f"{name} in {place}"
            await run_column(trouble(key, place))
            passed.append(key)
    print(json.dumps(passed))


if __name__ == "__main__":
    logging.getLogger().addHandler(log)
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS_MAX, DESCRIPTORS_MAX))
    zc.run(main, name=sys.argv[1], store=sys.argv[2], threads_max=THREADS_MAX, timing=zc.Timing.local())
