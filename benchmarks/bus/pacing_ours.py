"""The rows ``pacing.*``: what back-pressure costs a publisher, and how evenly it distributes work.

This process publishes, and its peers read. benchmarks/README.md describes the rows.
"""

from __future__ import annotations

import os
import sys
import tempfile
import threading
import time
from contextlib import ExitStack
from functools import partial

import zmqcluster as zc
from benchmarks.harness.contender import Figures, scaled, serve
from benchmarks.harness.peer import running_peer

SCOPE = "pacing"
MODULE = "benchmarks.bus.pacing_ours"
TIMEOUT_S = 50.0
TOPICS = ("alone", "viewer", "unread")  # each has a quick reader, and the last two a further subscription
FLOOD_COUNT = scaled(200_000)
VIEW_S = 0.04
FORGOTTEN_S = 11.0  # a subscription that has not been read for 10 s holds nobody
TASKS_COUNT = 200
TASK_S = 0.1
WORKERS_COUNT = 4
STARTS_APART_S = 1.0
IDEAL_S = (TASKS_COUNT * TASK_S + sum(range(WORKERS_COUNT)) * STARTS_APART_S) / WORKERS_COUNT


def run_reader(bus: zc.Bus) -> None:
    def read(topic: str) -> None:
        with bus.subscribe(topic, on_lagged=lambda _: os._exit(1)) as messages:  # a lost message fails the row
            for message in messages:
                if message.value == FLOOD_COUNT:
                    bus.publish("done", topic)

    with bus.subscribe("unread"):
        bus.on("viewer", lambda _: time.sleep(VIEW_S), latest=True)
        for topic in TOPICS:
            threading.Thread(target=read, args=(topic,), daemon=True).start()
        time.sleep(FORGOTTEN_S)
        bus.serve("ready", lambda: None)
        sys.stdin.read()


def run_worker(bus: zc.Bus, number: str) -> None:
    """It is running from the start, so that the start of Python is not measured."""

    def work(message: zc.Message[int]) -> None:
        time.sleep(TASK_S)
        bus.publish("done", message.value)

    def join(start_s: float) -> None:
        time.sleep(max(0.0, start_s - time.monotonic()))
        bus.on("tasks", work, queue="workers")

    bus.on("start", lambda message: join(message.value + int(number) * STARTS_APART_S))
    sys.stdin.read()


def flood_s(bus: zc.Bus, topic: str) -> float:
    with bus.subscribe("done") as done:
        start_s = time.monotonic()
        for number in range(1, FLOOD_COUNT + 1):
            bus.publish(topic, number)
        done.get(TIMEOUT_S)
        return time.monotonic() - start_s


def share_of_rate(bus: zc.Bus, topic: str) -> Figures:
    """The rate changes during a run, so the floods are in the order A, B, B, A."""
    times_s = [flood_s(bus, each) for each in ("alone", topic, topic, "alone")]
    return {f"pacing.beside_{topic}": (times_s[0] + times_s[3]) / (times_s[1] + times_s[2])}


def late_workers(bus: zc.Bus) -> Figures:
    with ExitStack() as stack:
        for number in range(WORKERS_COUNT):
            stack.enter_context(running_peer(MODULE, "worker", str(number)))
        done = stack.enter_context(bus.subscribe("done"))
        bus.subscribers("start", min_count=WORKERS_COUNT, timeout_s=TIMEOUT_S)
        start_s = time.monotonic()
        bus.publish("start", start_s)
        for number in range(TASKS_COUNT):
            bus.publish("tasks", number, wait=True)
        assert {done.get(TIMEOUT_S).value for _ in range(TASKS_COUNT)} == set(range(TASKS_COUNT))
        return {"pacing.late_workers": (time.monotonic() - start_s) / IDEAL_S}


def measure(bus: zc.Bus) -> None:
    with running_peer(MODULE, "reader"):
        bus.request("ready", timeout_s=TIMEOUT_S)
        rows = {f"pacing.beside_{topic}": partial(share_of_rate, bus, topic) for topic in TOPICS[1:]}
        serve({**rows, "pacing.late_workers": partial(late_workers, bus)})


if __name__ == "__main__":
    if not sys.argv[1:]:
        os.environ["ZMQCLUSTER_RUN_DIR"] = tempfile.mkdtemp(prefix="zc-")  # the reaper removes it
    with zc.Bus(SCOPE) as own_bus:
        if sys.argv[1:] == ["reader"]:
            run_reader(own_bus)
        elif sys.argv[1:]:
            run_worker(own_bus, sys.argv[2])
        else:
            measure(own_bus)
