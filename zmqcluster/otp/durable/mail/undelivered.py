"""Undelivered: the dead letter that returns to its sender."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

__all__ = ["Undelivered"]


@dataclass(frozen=True, slots=True)
class Undelivered:
    """Argument of ``handle_undelivered``: a message that was sent with ``on_commit`` has had no effect, and never will.

    The worker with the key ``receiver`` and the durable name ``kind`` has refused it, or has failed at every attempt.
    ``error`` is a copy of the last error, as a caller on another node would get it.
    """

    kind: str
    receiver: str
    method: str
    arguments: tuple[Any, ...]
    keywords: dict[str, Any]
    error: Exception
