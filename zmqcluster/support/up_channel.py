"""The channel between the launcher ``up`` and its programs: one file, to which all of them append lines.

``up`` names the file in the environment of its programs. A line is ``PROGRAM EVENT``, and may end with a key that
stands for one Bus. Only ``ABANDONED`` is written outside of a *job*, which is a run of ``up --until``.
"""

from __future__ import annotations

import os
from contextlib import suppress
from enum import StrEnum

__all__ = [
    "CHANNEL_VARIABLE",
    "ChannelEvent",
    "UpChannel",
    "channel_of_job",
    "is_under_up",
    "name_under_up",
    "report_abandoned",
    "report_to_job",
]

CHANNEL_VARIABLE = "_ZMQCLUSTER_UP"  # the program's name, "job" or nothing, and the path of the file, with colons


class ChannelEvent(StrEnum):
    ABANDONED = "abandoned"  # the program has given up on messages, although it may still exit with 0
    ACTIVE = "active"  # it publishes, or waits for other programs
    READY = "ready"  # it has a subscription, handler, service or consumer, or its supervision tree has started
    READING = "reading"  # the Bus of this key can hold unread messages
    DRAIN = "drain"  # from the launcher: the entries above the program have ended
    DRAINING = "draining"  # the program is still finishing the messages that it held then
    DRAINED = "drained"  # the Bus of this key has finished those messages, or has closed


_reported: set[ChannelEvent] = set()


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
    _report_once(ChannelEvent.ABANDONED)


def report_to_job(event: ChannelEvent) -> None:
    """Only the first call with each event in a process of a job has an effect."""
    if _setting()[1]:
        _report_once(event)


def _report_once(event: ChannelEvent) -> None:
    name, _, path = _setting()
    if path and event not in _reported:
        _reported.add(event)
        UpChannel(path).write(name, event)
