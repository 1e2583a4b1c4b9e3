"""The channel between the launcher ``up`` and its programs: one file, to which all of them append lines.

``up`` names the file in the environment of its programs. A line is ``PROGRAM EVENT KEY``, where the key is
URL-encoded, and may be empty. Outside of a *job*, which is a run of ``up --until``, a program reports only its
processes and the messages that it abandons.
"""

import atexit
import os
import sys
from contextlib import suppress
from enum import StrEnum

CHANNEL_VARIABLE = "_ZMQCLUSTER_UP"  # the program's name, "job" or nothing, and the path of the file, with colons


class ChannelEvent(StrEnum):
    IMPORTED = "imported"  # the process whose pid is the key has imported zmqcluster
    LOST = "lost"  # the program has lost messages, although it may still exit with 0. The key is a ``LossCause``
    PUBLISHED = "published"  # to the topic of the key for the first time. The key's first token is the scope
    SUBSCRIBING = "subscribing"  # to all messages of a pattern. The key has the pattern, a comma and the queue group
    RECEIVED = "received"  # a subscription with that key has had its first message
    STARVED = "starved"  # a subscription with that key has had no message until the end of its drain
    ACTIVE = "active"  # it publishes, or waits for other programs
    READY = "ready"  # it has a subscription, handler, service or consumer, or its supervision tree has started
    READING = "reading"  # the Bus of this key can hold unread messages
    LEFT = "left"  # that Bus closes before its drain is over. The key also has a comma and its last time of reading
    LAST_PUBLISHED = "last_published"  # the key of ``PUBLISHED``, a comma and a time of the host's monotonic clock
    DRAIN = "drain"  # from the launcher: the entries above the program have ended
    DRAINING = "draining"  # the program is still finishing the messages that it held then
    DRAINED = "drained"  # the Bus of this key has finished those messages, and waits for further ones
    CLOSED = "closed"  # the Bus of this key has closed


class LossCause(StrEnum):
    ABANDONED = "abandoned"
    GAP = "gap"
    REJECTED = "rejected"
    RAISED = "raised"
    DEAD_LETTER = "dead_letter"
    CRASHED = "crashed"
    KILLED = "killed"
    LATE = "late"
    EARLY = "early"
    UNCONNECTED = "unconnected"


_reported: set[tuple[ChannelEvent, str]] = set()


class UpChannel:
    """One end of the channel. It reads the lines that are written after its creation, and ignores a missing file."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._offset = 0
        with suppress(OSError):
            self._offset = os.path.getsize(path)

    def write(self, name: str, event: ChannelEvent, key: str = "") -> None:
        with suppress(OSError), open(self.path, "ab", opener=_open_existing) as file:  # the launcher may be gone
            file.write(f"{name} {event} {key}\n".encode())

    def read(self) -> list[tuple[str, str, str]]:
        """Return the name, the event and the key of each new line."""
        lines: list[bytes] = []
        with suppress(OSError), open(self.path, "rb") as file:
            file.seek(self._offset)
            lines = [line for line in file if line.endswith(b"\n")]
        self._offset += sum(map(len, lines))
        rows = [line[:-1].decode(errors="replace").split(" ") for line in lines]
        return [(row[0], row[1], row[2]) for row in rows if len(row) == 3]


def _open_existing(path: str, flags: int) -> int:
    return os.open(path, flags & ~os.O_CREAT)


def _setting() -> tuple[str, bool, str]:
    """Return the program's name, whether it is part of a job, and the path of the file."""
    name, _, rest = os.environ.get(CHANNEL_VARIABLE, "").partition(":")
    job, _, path = rest.partition(":")
    return name, bool(job), path


def is_under_up() -> bool:
    """Return whether ``up`` has started this process, or one of its ancestors."""
    return CHANNEL_VARIABLE in os.environ


def name_under_up() -> str | None:
    """Return the name, such as ``work.3``, under which ``up`` has started this process or one of its ancestors."""
    return _setting()[0] or None


def channel_of_job() -> UpChannel | None:
    """Return a new end of the channel, or None outside of a job."""
    _, is_job, path = _setting()
    return UpChannel(path) if is_job else None


def report_abandoned() -> None:
    """Call it where the loss is logged. Only the first call in a process that ``up`` has started has an effect."""
    _report_once(ChannelEvent.LOST, LossCause.ABANDONED)


def report_loss(cause: LossCause) -> None:
    """A message was not handled, which fails a job."""
    report_to_job(ChannelEvent.LOST, cause)


def report_to_job(event: ChannelEvent, key: str = "") -> None:
    """Only the first call with each event and key in a process of a job has an effect."""
    if (event, key) not in _reported and _setting()[1]:
        _report_once(event, key)


def report_import() -> None:
    """Tell the launcher that this process is a program, and not a wrapper or a filter."""
    _report_once(ChannelEvent.IMPORTED, str(os.getpid()))
    if _setting()[1] and os.getpid() != os.getsid(0):  # a pipe or a wrapper may hide its exit code
        atexit.register(_report_crash)


def _report_crash() -> None:
    if isinstance(getattr(sys, "last_exc", None), Exception):
        report_loss(LossCause.CRASHED)


def _report_once(event: ChannelEvent, key: str) -> None:
    name, _, path = _setting()
    if path and (event, key) not in _reported:
        _reported.add((event, key))
        UpChannel(path).write(name, event, key)
