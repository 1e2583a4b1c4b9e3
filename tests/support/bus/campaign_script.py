"""A short program of the Bus's campaign, which publishes and ends during a fault. It also runs with the last release.

    python -m tests.support.bus.campaign_script KIND SEED HUB LABEL...

Each label names a Bus and its journal. Once it has noted "ready", the end of input tells it that the fault begins.

    script        opens its Bus in the fault, publishes a burst, and leaves its block
    job           has connected before the fault, and publishes for up to some seconds of it
    interrupted   a job that ends by Ctrl-C
    pool          has a forked worker for each label, which publishes a burst on a Bus without a block
"""

from __future__ import annotations

import multiprocessing
import os
import select
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from multiprocessing.synchronize import Barrier

import zmqcluster as zc
from tests.support.bus.campaign_program import POLL_S, SCOPE, Member
from tests.support.bus.journal import note_in

BURST_COUNT = 8

barriers: list[Barrier] = []  # the workers of a pool inherit it
open_buses: list[zc.Bus] = []


def new_bus(label: str, hub: str) -> zc.Bus:
    return zc.Bus(SCOPE, name=label, topologies=[zc.Static([hub])])


def publishing(member: Member, bus: zc.Bus) -> Iterator[float]:
    """Publish one message for each step, and yield the pause that may follow it."""
    for arguments, pause_s in member.messages("main"):
        assert arguments is not None
        bus.publish(**arguments)
        member.on_published(arguments)
        yield pause_s


def publish_burst(member: Member, bus: zc.Bus) -> None:
    list(islice(publishing(member, bus), BURST_COUNT))


def run_script(label: str, seed: str, hub: str) -> None:
    member = Member(label, seed)
    bus = new_bus(label, hub)  # it starts with its block
    member.note("ready")
    sys.stdin.read()
    time.sleep(member.chance.choice((0, 0, 2.5)))  # before or after the others have noticed the fault
    member.note("opening")
    with member.noting_close(), bus:
        publish_burst(member, bus)
        member.note("closing")


def run_job(label: str, seed: str, hub: str, *, is_interrupted: bool) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell starts its background jobs without it
    member = Member(label, seed)
    member.note("opening")
    with member.noting_close(), new_bus(label, hub) as bus:
        pauses_s = publishing(member, bus)
        next(pauses_s)
        member.note("ready")
        while not select.select([sys.stdin], [], [], POLL_S)[0]:
            member.note("rested")
        for pause_s in islice(pauses_s, member.chance.choice((3, 8, 14))):
            time.sleep(pause_s)
        next(pauses_s)
        member.note("closing")
        if is_interrupted:
            signal.raise_signal(signal.SIGINT)


def work_in_pool(label: str, seed: str, hub: str) -> int:
    barriers[0].wait()  # so that each worker takes one label
    member = Member(label, seed)
    bus = new_bus(label, hub)
    open_buses.append(bus)
    member.note("opening")
    publish_burst(member, bus)
    return os.getpid()


def note_exit(label: str, sentinel: int) -> None:
    select.select([sentinel], [], [])
    note_in(label, "closed", None)


def run_pool(labels: tuple[str, ...], seed: str, hub: str) -> None:
    context = multiprocessing.get_context("fork")
    barriers.append(context.Barrier(len(labels)))
    new_bus("parent", hub)  # it is never used, but spares each worker the imports
    with ThreadPoolExecutor(len(labels)) as threads, context.Pool(len(labels)) as pool:
        for label in labels:
            note_in(label, "ready")
        sys.stdin.read()
        pids = pool.starmap(work_in_pool, [(label, seed, hub) for label in labels], chunksize=1)
        workers = {each.pid: each for each in context.active_children()}
        for label, pid in zip(labels, pids, strict=True):
            note_in(label, "closing")
            threads.submit(note_exit, label, workers[pid].sentinel)
        if int(seed) % 2:  # otherwise the end of the block sends SIGTERM
            pool.close()
            pool.join()


def main(kind: str, seed: str, hub: str, *labels: str) -> None:
    if kind == "pool":
        run_pool(labels, seed, hub)
    elif kind == "script":
        run_script(labels[0], seed, hub)
    else:
        run_job(labels[0], seed, hub, is_interrupted=kind == "interrupted")


if __name__ == "__main__":
    main(*sys.argv[1:])
