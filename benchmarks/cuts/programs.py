"""What the programs of all contenders share: the load, and the subscriber's log.

A program is run as ``python -m MODULE JOB SETTINGS ADDRESS RATE``. A message holds its number, and is due when the
monotonic clock, which all namespaces share, shows ``number / rate``. So its number also gives its age.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

TOPIC = "readings"
PORT = 7100
MESSAGE_BYTES = 200
NUMBER_BYTES = 8
INTERVAL_S = 0.01


class Role(NamedTuple):
    job: str  # "publish", "subscribe" or "serve"
    settings: str
    address: str  # of the publisher's host
    rate: int  # messages a second


def own_role() -> Role:
    job, settings, address, rate = sys.argv[1:]
    return Role(job, settings, address, int(rate))


def due_batches(rate: int) -> Iterator[list[bytes]]:
    """Yield the messages that have become due since the last batch. A publisher that was delayed skips none."""
    start = int(time.monotonic() * rate)
    while True:
        end = int(time.monotonic() * rate)
        yield [number.to_bytes(NUMBER_BYTES).ljust(MESSAGE_BYTES) for number in range(start, end)]
        start = end


def paced_messages(rate: int) -> Iterator[bytes]:
    for batch in due_batches(rate):
        yield from batch
        time.sleep(INTERVAL_S)


def log_message(message: bytes) -> None:
    log("message", int.from_bytes(message[:NUMBER_BYTES]))


def log_notice(count: int = 0) -> None:
    """Log that the subscriber was told of ``count`` lost messages; 0: of a possible loss, without a number."""
    log("notice", count)


def log(kind: str, number: int) -> None:
    """One write for a line, so that those of several threads do not mix."""
    os.write(sys.stdout.fileno(), f"{kind} {number} {time.monotonic()}\n".encode())
