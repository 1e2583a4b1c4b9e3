"""Reads the stack of a thread whose garbage has finalizers: ``python -m tests.support.runtime.stack_reading``.

It is a program, so that a crash fails only its test.
"""

from __future__ import annotations

import faulthandler
import gc
import itertools
import threading
import time

from zmqcluster.runtime.introspection import calls_of

READS_COUNT = 300
READERS_COUNT = 2
SLEEPS_MAX = 2_000  # the worker makes more garbage during each, so without a limit the collections may keep growing

is_over = False
sleeps = itertools.count()


class Garbage:
    def __init__(self) -> None:
        self.cycle = self

    def __del__(self) -> None:
        if threading.current_thread().name == "reader" and next(sleeps) < SLEEPS_MAX:
            time.sleep(0.0001)  # releases the GIL, as the closing of a socket does


def handle(depth: int) -> None:
    if depth:
        handle(depth - 1)
    else:
        Garbage()
        time.sleep(0)


def work() -> None:
    while not is_over:
        for depth in (400, 3, 200):
            handle(depth)


def read(thread: int) -> None:
    for _ in range(READS_COUNT):
        assert calls_of(thread)
        time.sleep(0.0001)


if __name__ == "__main__":
    faulthandler.enable()
    gc.set_threshold(20)
    worker = threading.Thread(target=work)
    worker.start()
    readers = [threading.Thread(target=read, args=(worker.ident,), name="reader") for _ in range(READERS_COUNT)]
    for reader in readers:
        reader.start()
    for reader in readers:
        reader.join()
    is_over = True
    worker.join()
