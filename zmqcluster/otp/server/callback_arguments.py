"""Values that the callbacks of a durable server receive: an ``Alarm``, and an ``Undelivered`` message.

They are plain data. They are defined here because ``GenServer`` and ``StateMachine`` name them, and must not import the
code of durable servers. The argument of ``handle_job_ended`` is in job_info.py.
"""

from __future__ import annotations

from dataclasses import field
from typing import Any

from zmqcluster.core import message
from zmqcluster.support.frozen import frozen

__all__ = ["Alarm", "Undelivered"]


@message(tag="durable.alarm")
@frozen
class Alarm:
    """Message to a server: its alarm ``name`` rings. ``at_ms`` is the Unix time for which it was set.

    ``attempt`` starts at 1 and grows each time that the handler raises. Comparisons ignore it.
    """

    name: str
    at_ms: int
    attempt: int = field(default=1, compare=False)


@frozen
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
