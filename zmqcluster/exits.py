"""Exit reasons: the values that links and monitors receive when a process exits.

Any value that can be sent may be a reason; those below have a special meaning. After ``Normal`` and ``Shutdown`` there
is no crash report, and a transient child is not restarted. Source: OTP "Processes: Errors".
"""

from dataclasses import field, replace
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

# Release 0.10 cannot decode a further field of ``Crashed``, so ``bus_handler`` travels as the trace's second line.
HANDLER_LINE = "  A message of a Bus has crashed "


class ExitReason:
    """Base class of the reasons of this package. A process may also exit with any other value."""

    __slots__ = ()


@frozen
class Normal(ExitReason):
    """Exit reason: the process returned, or was stopped normally."""


@frozen
class Shutdown(ExitReason):
    """Exit reason: a supervisor or the application stopped the process on purpose.

    Attributes:
        detail: An optional value that says why. Defaults to None.
    """

    detail: Any = None


@frozen
class Kill(ExitReason):
    """The exit signal that cannot be trapped. ``exit(pid, Kill())`` ends the process, and its links and monitors get
    ``Killed``.
    """


@frozen
class Killed(ExitReason):
    """Exit reason: the process was ended by the exit signal ``Kill``."""


@frozen
class NoProcess(ExitReason):
    """Exit reason: the process did not exist when it was linked, monitored or called. OTP calls this ``noproc``."""


@frozen
class NoConnection(ExitReason):
    """Exit reason: the connection to the process's node was lost. The process may still be alive. OTP calls this
    ``noconnection``.

    Attributes:
        node: The name of that node.
    """

    node: str = ""


@frozen
class TimedOut(ExitReason):
    """Exit reason: the process timed out.

    Attributes:
        detail: An optional value that says what the process was waiting for.
    """

    detail: Any = None


@frozen
class NameConflict(ExitReason):
    """Exit reason: two processes held the same unique name, as after a network partition, and this process has lost it.
    It counts as an expected exit.

    Attributes:
        key: The name.
        value: The value that the losing process had registered with the name.
        registry: The scope of the registry.
        winner: The pid of the process that keeps the name.
    """

    key: Any
    value: Any
    registry: str
    winner: Any


@frozen
class NameLost(ExitReason):
    """Exit reason: the process held a name in a ``StrongRegistry``, and its node has lost the majority. The process is
    killed a moment after this signal.

    This is not an expected exit, so a transient child is restarted, and registers again when there is a majority.

    Attributes:
        key: The name.
        registry: The scope of the registry.
        token: The fencing token with which the process held the name.
    """

    key: Any
    registry: str
    token: int


@frozen
class Superseded(ExitReason):
    """Exit reason: another instance of this durable server has committed a newer state, so this stale instance stops.
    It is not a crash.

    Attributes:
        kind: The ``durable=`` name of the server's class.
        name: The key of the server.
    """

    kind: str
    name: str


@frozen
class BadReturn(ExitReason):
    """Exit reason: a callback of a server returned a value that is not allowed there.

    Attributes:
        callback: The name of the callback, with the message that it was handling, if any.
        value: The type of the returned value, as text.
    """

    callback: str  # includes the message, if the callback was called with one
    value: str

    @property
    def kind(self) -> str:
        """Always ``"UsageError"``. It lets a program log ``BadReturn`` and ``Crashed`` in the same way."""
        return "UsageError"

    @property
    def text(self) -> str:
        """A sentence that names the callback and the type that it returned."""
        return f"{self.callback} returned {self.value}"


@frozen
class Crashed(ExitReason):
    """Exit reason: the process raised an exception that it did not catch.

    Attributes:
        kind: The name of the exception's class.
        text: The exception's message.
        trace: The formatted traceback.
        exception: The exception itself. None on other nodes, because it is not sent to them.
        bus_handler: The server's method, such as ``"Ledger.book"``, if a message of a Bus has caused the crash and the
            restart counts towards no limit. Otherwise None.
    """

    kind: str
    text: str
    trace: str = field(default="", repr=False)
    exception: BaseException | None = field(default=None, compare=False, repr=False)
    bus_handler: str | None = field(default=None, compare=False, repr=False)

    def _in_bus_handler(self, method: str) -> Crashed:
        first_line, _, rest = self.trace.partition("\n")
        return replace(self, trace=f"{first_line}\n{HANDLER_LINE}{method}:\n{rest}", bus_handler=method)

    @classmethod
    def _from_wire(cls, kind: str, text: str, trace: str) -> Crashed:
        line = str(trace).partition("\n")[2].partition(":\n")[0]
        return cls(kind, text, trace, None, line.removeprefix(HANDLER_LINE) if line.startswith(HANDLER_LINE) else None)


_EXPECTED = (Normal, Shutdown, NameConflict)


def is_expected(reason: object) -> bool:
    """Return whether an exit reason is ``Normal``, ``Shutdown`` or ``NameConflict``. Such an exit causes no crash
    report, and a supervisor does not restart a transient child after it.

    Args:
        reason: Any exit reason.
    """
    return isinstance(reason, _EXPECTED)
