"""Exit reasons: the values that links and monitors receive when a process exits.

Any value that can be sent may be a reason; those below have a special meaning. After ``Normal`` and ``Shutdown`` there
is no crash report, and a transient child is not restarted. Source: OTP "Processes: Errors".
"""

from __future__ import annotations

from dataclasses import field
from typing import Any

from zmqcluster.support.frozen import frozen

__all__ = [
    "BadReturn",
    "Crashed",
    "ExitReason",
    "Kill",
    "Killed",
    "NameConflict",
    "NameLost",
    "NoConnection",
    "NoProcess",
    "Normal",
    "Shutdown",
    "Superseded",
    "TimedOut",
    "is_expected",
]


class ExitReason:
    """Base class of the reasons of this package. A process may also exit with any other value."""

    __slots__ = ()


@frozen
class Normal(ExitReason):
    """The process returned, or was stopped normally."""


@frozen
class Shutdown(ExitReason):
    """The supervisor or the application stopped the process; ``detail`` says why."""

    detail: Any = None


@frozen
class Kill(ExitReason):
    """Sent with ``exit(pid, Kill())``: ends the process even if it traps exits; links and monitors get ``Killed``."""


@frozen
class Killed(ExitReason):
    """``Kill`` ended the process."""


@frozen
class NoProcess(ExitReason):
    """The process did not exist when it was linked, monitored or called. OTP: ``noproc``."""


@frozen
class NoConnection(ExitReason):
    """The connection to the node was lost; the process may still be alive. OTP: ``noconnection``."""

    node: str = ""


@frozen
class TimedOut(ExitReason):
    """The process timed out; ``detail`` says what it waited for."""

    detail: Any = None


@frozen
class NameConflict(ExitReason):
    """Two processes had the same unique name, and ``winner`` keeps it. Counts as an expected exit."""

    key: Any
    value: Any
    registry: str
    winner: Any


@frozen
class NameLost(ExitReason):
    """The node lost the majority by which the process held the strong name ``key``. It is killed a moment later.

    This is not an expected exit, so a transient child is restarted, and registers again when there is a majority.
    """

    key: Any
    registry: str
    token: int


@frozen
class Superseded(ExitReason):
    """Another instance of a durable server has committed a newer state, so this stale one stops. It is not a crash."""

    kind: str
    name: str


@frozen
class BadReturn(ExitReason):
    """A callback returned a value that is not allowed."""

    callback: str  # includes the message, if the callback was called with one
    value: str

    @property
    def kind(self) -> str:
        """Like ``Crashed.kind``, so that a program can log both reasons in the same way."""
        return "UsageError"

    @property
    def text(self) -> str:
        """As ``Crashed.text``."""
        return f"{self.callback} returned {self.value}"


@frozen
class Crashed(ExitReason):
    """An exception crashed the process. ``exception`` is not sent to other nodes."""

    kind: str
    text: str
    trace: str = field(default="", repr=False)
    exception: BaseException | None = field(default=None, compare=False, repr=False)


_EXPECTED = (Normal, Shutdown, NameConflict)


def is_expected(reason: object) -> bool:
    """Whether ``reason`` is an expected exit: no crash report, and a transient child is not restarted."""
    return isinstance(reason, _EXPECTED)
