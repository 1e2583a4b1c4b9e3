"""Warnings of signals without an effect. Each may stand for a payment, so all are logged, without their values."""

from __future__ import annotations

import logging
from collections.abc import Awaitable

__all__ = ["warn_if_not_taken", "warn_of_dropped"]

log = logging.getLogger("zmqcluster.durable")

DROPPED = (
    "%s: %s(%r) has returned False, which its caller ignores. The signal is lost: the job has ended or failed, or that "
    "wait has had its signal or its timeout"
)


def warn_of_dropped(server: object, command: str, signal: object) -> None:
    log.warning(DROPPED, server, command, signal)


async def warn_if_not_taken(reply: Awaitable[bool], server: object, command: str, signal: object) -> bool:
    if not (is_taken := await reply):
        warn_of_dropped(server, command, signal)
    return is_taken
