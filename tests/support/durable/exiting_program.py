"""Casts, and ends at once: ``python -m tests.support.durable.exiting_program ENDING``.

Each ending casts ``CASTS_COUNT`` times, with a client if ROLE is ``client``, else with a node that runs the workers.
``serve`` is the node for the clients, and ``total`` prints what has been committed. The store comes from the settings.
"""

from __future__ import annotations

import asyncio
import atexit
import logging
import multiprocessing
import os
import signal
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

import zmqcluster as zc

CASTS_COUNT = 6
KEYS = ("aisha", "omar")
FORK = multiprocessing.get_context("fork")
SLOWNESS = ("the event loop has", "stopping: waiting for")  # logged on a busy machine; all else fails the tests

logging.getLogger("zmqcluster.node").addFilter(lambda record: not any(text in record.msg for text in SLOWNESS))
own_pool = ThreadPoolExecutor(1)
late_hooks = []
atexit.register(lambda: [hook() for hook in late_hooks])  # runs after the handler of ``cluster``


class Donor(zc.GenServer, durable="donors"):
    total: int = 0

    @zc.cast
    async def give(self, in_own_pool: bool) -> None:
        await asyncio.get_running_loop().run_in_executor(own_pool if in_own_pool else None, time.sleep, 0.02)
        self.total += 1

    @zc.call
    def get(self) -> int:
        return self.total


donors = zc.Workers(Donor, shards=int(os.environ.get("SHARDS", 0)) or None)


class Finance(zc.Supervisor):
    children = [donors]


cluster = zc.client(donors, shutdown_s=20) if os.environ.get("ROLE") == "client" else zc.Background(Finance)


def cast_all(in_own_pool: bool = False) -> None:
    for number in range(CASTS_COUNT):
        cluster.run(donors[KEYS[number % 2]].give, in_own_pool)


def after_main() -> None:
    threading.main_thread().join()
    cast_all()


def by_sys_exit() -> None:
    cast_all()
    sys.exit(0)


def in_thread() -> None:
    cluster.start()
    threading.Thread(target=after_main).start()


def in_early_hook() -> None:
    cluster.start()
    atexit.register(cast_all)


def in_late_hook() -> None:
    cluster.start()
    late_hooks.append(cast_all)


def in_fork() -> None:
    if os.fork() == 0:
        cast_all()
        os._exit(7)
    assert os.waitstatus_to_exitcode(os.wait()[1]) == 7


def in_process() -> None:
    child = FORK.Process(target=cast_all)
    child.start()
    child.join()
    assert child.exitcode == 0


def in_pool(method: str) -> None:
    with multiprocessing.get_context(method).Pool(1) as pool:  # which terminates the child
        pool.apply(cast_all)


def sleep_through_sigterm() -> None:
    """The signal reaches another thread, once the main thread waits for a lock."""

    def terminate() -> None:
        with may_terminate:
            signal.raise_signal(signal.SIGTERM)

    cast_all()
    never_released = FORK.Semaphore(0)
    may_terminate = threading.Lock()
    with may_terminate:
        threading.Thread(target=terminate).start()
        sys.setswitchinterval(60)  # this thread keeps the GIL until it waits
    never_released.acquire()


def in_sleeping_child() -> None:
    child = FORK.Process(target=sleep_through_sigterm, daemon=True)
    child.start()
    child.join(30)
    assert child.exitcode == -signal.SIGTERM


def in_executor() -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as pool:
        pool.submit(cast_all).result()


def cast_in_thread() -> None:
    with ThreadPoolExecutor(1) as thread:
        thread.submit(cast_all).result()


def in_thread_of_pool() -> None:
    with FORK.Pool(1) as pool:
        pool.apply(cast_in_thread)


async def serve() -> None:
    await Finance.start_link()
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)


async def total() -> None:
    await Finance.start_link()
    print(sum([await donors[key].get() for key in KEYS]))


ENDINGS = {
    "return": cast_all,
    "sys.exit": by_sys_exit,
    "own_pool": lambda: cast_all(in_own_pool=True),
    "thread": in_thread,
    "early_hook": in_early_hook,
    "late_hook": in_late_hook,
    "fork": in_fork,
    "process": in_process,
    "pool": lambda: in_pool("fork"),
    "spawned_pool": lambda: in_pool("spawn"),
    "sleeping_child": in_sleeping_child,
    "executor": in_executor,
    "thread_of_pool": in_thread_of_pool,
    "serve": lambda: zc.run(serve, name="node@127.0.0.1", topologies=[zc.Local()]),
    "total": lambda: zc.run(total),
}

if __name__ == "__main__":
    ENDINGS[sys.argv[1]]()
