"""Requests to a dynamic supervisor to start children, and their state until each child has started or failed.

    StartChildren(specs) ──> StartRequest: the results by position ──> one reply, when the last result is known
                                  └── StartingChild: a child whose init has not returned, with its position

Invariant: a request is replied to exactly once, when ``finished_count`` has reached the number of its children.
"""

from dataclasses import dataclass
from typing import Any

from zmqcluster.core import Call, Exit, LocalMessage, message
from zmqcluster.errors import AlreadyStarted, MaxChildren, StartFailed, SupervisionError
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import register_stand_in
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.supervision.child_table import ChildEntry
from zmqcluster.runtime.remote.remote_errors import portable_reason

StartResult = Pid | None | SupervisionError  # None: init returned Ignore


@message(tag="dynamic_supervisor.order")
@dataclass(frozen=True, slots=True)
class StartChildren(LocalMessage):
    """A request to start children; from another node, with a RemoteChildSpec for each."""

    specs: tuple[ChildSpec, ...]
    is_batch: bool


@dataclass(slots=True)
class StartRequest(LocalMessage):
    """The state of one ``StartChildren``.

    ``launched_count`` children were started or refused, and the results of ``finished_count`` are known.
    """

    caller: Call
    specs: tuple[ChildSpec, ...]
    is_batch: bool
    results: list[StartResult]
    launched_count: int = 0
    finished_count: int = 0

    def launch(self, count_max: int) -> range:
        """Count the next children as launched, and return their positions."""
        first = self.launched_count
        self.launched_count = min(first + count_max, len(self.specs))
        return range(first, self.launched_count)

    def finish(self, position: int, result: StartResult) -> None:
        """Note the result of one child; the last one sends the reply."""
        self.results[position] = result
        self.finished_count += 1
        if self.finished_count < len(self.results):
            return
        if self.is_batch:
            self.caller.reply(StartResults(self.results))
        elif isinstance(result, SupervisionError):
            self.caller.fail(result)
        else:
            self.caller.reply(result)


@dataclass(slots=True, eq=False)
class StartingChild(ChildEntry):
    """A child whose init has not returned, or whose restart is to be retried.

    Attributes:
        request: waits for the result of the first start; None in a restart.
        previous_pid: in a restart, the pid with which the child last ran. Its clients know the child by it.
        exited: its Exit, if that arrived before Started.
    """

    request: StartRequest | None = None
    position: int = 0
    previous_pid: Pid | None = None
    exited: Exit | None = None

    def on_exited(self, message: Exit) -> None:
        """Keep an Exit until Started or NotStarted follows."""
        self.exited = message

    def on_restart_failed(self) -> None:
        """The child has no process until the retry."""
        self.pid = None

    def finish(self, result: StartResult) -> None:
        if self.request is not None:
            self.request.finish(self.position, result)


# --- the reply to a batch


@dataclass(frozen=True, slots=True)
class StartResults(LocalMessage):
    """The result of each child of a batch."""

    results: list[StartResult]

    @property
    def rows(self) -> list[Any]:
        """The results as they are sent to another node."""
        return [
            RemoteSupervisionError.of(each) if isinstance(each, SupervisionError) else each for each in self.results
        ]


@message(tag="dynamic_supervisor.results")
@dataclass(frozen=True, slots=True)
class RemoteStartResults:
    """``StartResults`` as another node receives them."""

    rows: list[Any]

    @property
    def results(self) -> list[StartResult]:
        return [each.error() if isinstance(each, RemoteSupervisionError) else each for each in self.rows]


register_stand_in(StartResults, RemoteStartResults)


@message(tag="child_spec.failure")
@dataclass(frozen=True, slots=True)
class RemoteSupervisionError:
    """A SupervisionError as a value that can be sent: the name of its class, and its fields."""

    kind: str
    fields: tuple[Any, ...]

    @classmethod
    def of(cls, error: SupervisionError) -> RemoteSupervisionError:
        return cls(type(error).__name__, tuple(map(portable_reason, error.args)))

    def error(self) -> SupervisionError:
        """The error. Raises KeyError if ``kind`` is not the name of a known one."""
        return ERRORS[self.kind](*self.fields)


ERRORS = {cls.__name__: cls for cls in (AlreadyStarted, MaxChildren, StartFailed)}
