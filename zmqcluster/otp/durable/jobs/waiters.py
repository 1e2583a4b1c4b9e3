"""Waiters: the suspended jobs that a job wakes when it ends. They are a detail of its record; see result_waits.py."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.core import current_scheduler
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.jobs.stored_format import WAITERS
from zmqcluster.otp.durable.write_set import WriteSet

__all__ = ["WAITERS_MAX", "WAKE", "WAKE_JOB", "WATCH", "add_waiter", "wake_waiters"]

WATCH, WAKE = "@job watch", "@job wake"  # typed methods of the awaited job's server, and of the waiter's
WAITERS_MAX = 100  # of one job; further ones stay in memory

# ``Workers`` set it. It gets a waiter: the kind and the key of its worker, and its id.
WAKE_JOB: NodeKey[Callable[[str, str, str], None]] = NodeKey("durable.wake_job")


def add_waiter(details: dict[str, Any], waiter: list[str]) -> bool:
    """Return whether the job with these details will wake it."""
    if current_scheduler().node_local.get(WAKE_JOB) is None:
        return False
    waiters = details.setdefault(WAITERS, [])
    if waiter not in waiters and len(waiters) < WAITERS_MAX:
        waiters.append(waiter)
    return waiter in waiters


def wake_waiters(writes: WriteSet, details: dict[str, Any] | None) -> None:
    """Wake the waiters of a job when its end is committed."""
    if details and (wake := current_scheduler().node_local.get(WAKE_JOB)) is not None:
        writes.callbacks.extend(partial(wake, *waiter) for waiter in details.pop(WAITERS, ()))
