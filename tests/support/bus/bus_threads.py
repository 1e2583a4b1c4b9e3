"""Eight threads use one blocking Bus for everything at once. Two such programs check each other's messages.

    python -m tests.support.bus.bus_threads NAME OTHER_NAME ROUNDS
"""

from __future__ import annotations

import asyncio
import faulthandler
import os
import random
import sys
import threading
import traceback
import zlib
from contextlib import suppress
from typing import NoReturn

import zmqcluster as zc

THREADS_COUNT = 8
TIMEOUT_S = 60
KIB = 1024
SIZES_BYTES = (0, 100, 128 * KIB - 40, 128 * KIB, 256 * KIB - 20, 256 * KIB, 1100 * KIB)  # around those of slots

Frame = tuple[str, int, list[bytes]]  # its label, the checksum of that and the parts, and the parts


def checksum_of(label: str, parts: list[bytes]) -> int:
    return zlib.crc32(b"".join([label.encode(), *parts]))


def new_frame(label: str) -> Frame:
    """With several parts, the encoder moves to a larger slot in the middle of the value."""
    rng = random.Random(label)
    parts = [rng.randbytes(4) * (rng.choice(SIZES_BYTES) // 4) for _ in range(rng.choice((1, 1, 3)))]
    return label, checksum_of(label, parts), parts


def check(frame: Frame, expected_label: str) -> None:
    label, checksum, parts = frame
    assert label == expected_label
    assert checksum == checksum_of(label, parts)


def exchange(bus: zc.Bus, own: str, other: str, rounds_count: int) -> None:
    """The service begins after the subscriptions, so the other program publishes only when these are in effect."""
    with bus.subscribe(own) as own_frames, bus.subscribe(other) as other_frames:
        service = bus.serve(own, lambda frame: frame, concurrency=2)
        for number in range(rounds_count):
            question = f"{own} asks {number}"
            check(bus.request(other, new_frame(question), timeout_s=TIMEOUT_S), question)
            with zc.Bus(bus.scope) as brief, brief.subscribe(own, latest=True) as newest:
                bus.publish(own, new_frame(f"{own} {number}"))
                check(newest.get(TIMEOUT_S).value, f"{own} {number}")
            check(own_frames.get(TIMEOUT_S).value, f"{own} {number}")
            check(other_frames.get(TIMEOUT_S).value, f"{other} {number}")
        service.stop()


async def publish_beside_a_loop(bus: zc.Bus, count: int) -> None:
    """A thread with an event loop, as in a notebook, looks for its session at each message."""
    for number in range(count):
        bus.publish("unheard", number)


def work(bus: zc.Bus, together: threading.Barrier, own: str, other: str, rounds_count: int) -> None:
    together.wait()  # all of them start the bus
    exchange(bus, own, other, rounds_count)
    together.wait()
    asyncio.run(publish_beside_a_loop(bus, 20 * rounds_count))
    if together.wait() < 2:
        bus.close()
    with suppress(zc.UsageError):
        while True:
            bus.publish("unheard", new_frame(own))


def fail(failure: threading.ExceptHookArgs) -> NoReturn:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main(name: str, other_name: str, rounds_count: int) -> None:
    faulthandler.enable()
    threading.excepthook = fail
    sys.setswitchinterval(0.0001)
    bus = zc.Bus("threads")
    together = threading.Barrier(THREADS_COUNT)
    threads = [
        threading.Thread(target=work, args=(bus, together, f"{name}.{each}", f"{other_name}.{each}", rounds_count))
        for each in range(THREADS_COUNT)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print("done")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
