"""Values that the callbacks of a durable server receive: an ``Alarm``, and an ``Undelivered`` message.

They are plain data. They are defined here because ``GenServer`` and ``StateMachine`` name them, and must not import the
code of durable servers. The argument of ``handle_job_ended`` is in job_info.py.
"""

from dataclasses import field
from typing import Any

from zmqcluster.core import message
from zmqcluster.support.frozen import frozen


@message(tag="durable.alarm")
@frozen
class Alarm:
    """The message that a durable server's ``handle_info`` receives when an alarm of ``set_alarm`` rings.

    Attributes:
        name: The name of the alarm.
        at_ms: The time for which the alarm was set, as Unix time in milliseconds.
        attempt: Starts at 1, and increases each time that the handler raises an exception. Comparisons ignore it.
    """

    name: str
    at_ms: int
    attempt: int = field(default=1, compare=False)


@frozen
class Undelivered:
    """Describes a message of ``on_commit`` that has had no effect, and never will. The sender's ``handle_undelivered``
    receives it.

    The receiving worker has refused the message, or has failed at every attempt to handle it.

    Attributes:
        kind: The ``durable=`` name of the receiver's class.
        receiver: The key of the receiving worker.
        method: The name of the method to which the message was sent.
        arguments: The positional arguments of the message.
        keywords: The keyword arguments of the message.
        error: A copy of the last error, as a caller on another node would get it.
    """

    kind: str
    receiver: str
    method: str
    arguments: tuple[Any, ...]
    keywords: dict[str, Any]
    error: Exception
