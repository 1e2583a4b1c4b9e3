"""The jobs of roles.py with a Bus, and the job ``wait``: a Bus that is no member."""

from __future__ import annotations

import sys
from functools import partial

import zmqcluster as zc
from benchmarks.messages.loads import run_on_best_loop
from benchmarks.queues import roles

SCOPE = "work"


async def enqueue_together(store: str, queue: str) -> None:
    async with zc.AsyncBus(SCOPE, store=store) as bus:
        await roles.enqueue_together(partial(bus.enqueue, queue))


def run(job: str, store: str, queue: str) -> None:
    if job == "enqueue_100":
        run_on_best_loop(enqueue_together(store, queue))
        return
    with zc.Bus(SCOPE, store=None if job == "wait" else store) as bus:
        if job == "declare":
            bus.consume(queue, print, queue=queue).stop()
        elif job == "wait":
            roles.wait_for_the_start()
            bus.wait()
        elif job == "consume":
            roles.wait_for_the_start()
            bus.consume(queue, lambda message: roles.handle(message.value), queue=queue)
            bus.wait()
        else:
            for payload in roles.payloads(job):
                bus.enqueue(queue, payload)


if __name__ == "__main__":
    run(*sys.argv[1:])
