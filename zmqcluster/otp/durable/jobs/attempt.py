"""Attempt: one run of a job's function, in a process of its own, and its messages to its server.

The process is not linked to the server. It sets ``ending`` and exits, and the server commits that. If the server
crashes, the attempt waits without one, and the next instance adopts it: see server_jobs.py.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any, NamedTuple, NoReturn, Protocol

from zmqcluster.core import UndroppableMessage, at_end, copy_arguments, copy_keywords, current_scheduler
from zmqcluster.errors import MailboxFull, NoProcessError, NotSaved, Overloaded, ProcessExit, ServerExited
from zmqcluster.exits import Kill, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.jobs.permits.terms import Pace, Terms
from zmqcluster.otp.durable.jobs.record import JobRecord, Outcome, Status, StepRecord
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import process_info, send, spawn

__all__ = [
    "ASK", "CALL", "CAST", "RELEASE", "SAVE", "SAVE_ALL",
    "Attempt", "AttemptEnded", "Failure", "Grant", "JobFunction", "Pause", "held",
]

# Typed methods that ``@job`` adds to its class. Their first arguments are the job's id and the attempt's number.
CALL, CAST, SAVE, SAVE_ALL = "@job call", "@job cast", "@job save", "@job save all"
ASK, RELEASE = "@job ask", "@job release"  # for permits
OVER = Shutdown("the attempt of the job is over")
RETRY_S = 0.05  # between two tries of a call that the server has not taken
HELD_CASTS_MAX = 10_000  # while its server restarts


class Places(Protocol):
    """The NodeJobs of node_jobs.py."""

    def take_place(self, attempt: Attempt) -> asyncio.Future[None]: ...

    def give_up_place(self, attempt: Attempt) -> None: ...

    def on_exit(self, attempt: Attempt) -> None: ...

    def wake_queued(self, attempt: Attempt) -> None: ...

    def count(self, kind: str, event: str) -> None: ...


class Order(Protocol):
    """The Sequencer of sequencer.py."""

    def poke(self) -> None: ...

    def on_granted(self, name: str) -> None: ...

    def end_after_steps(self, ending: Pause) -> None: ...

    def end_attempt(self, pause: Pause) -> None: ...


class Pause(NamedTuple):
    """The ending of an attempt whose job needs another one at ``wake_ms``."""

    status: Status
    wake_ms: int
    problem: str = ""
    awaited: tuple[str, ...] = ()  # the signals for which it waits
    number: int = 0  # the highest of its steps
    permits: tuple[str, ...] = ()  # the steps whose permits it awaits


@dataclass(slots=True)
class Grant:
    """The permission of a limit for one try."""

    limit: str
    pace: Pace
    is_committed: bool = False


class Failure(NamedTuple):
    """The ending of an attempt whose job has raised: fields of a FailedJob."""

    error_type: str
    text: str
    steps: list[bytes]
    tries_count: int
    reaction: bytes


def held(problem: str) -> Pause:
    """Return the pause of a job that this release cannot run. Its server sets the time."""
    return Pause("waiting", 0, problem)


class JobFunction:
    """Base class of the descriptor of a job."""

    name: str
    limit: Any = None

    def terms_for(self, encoded: bytes) -> Terms:
        """Return what a job with these arguments asks of its ``limit``."""
        raise NotImplementedError

    async def run(self, attempt: Attempt) -> None:
        """The body of the attempt's process."""
        raise NotImplementedError

    async def run_traced(self, attempt: Attempt, tracer: tracing.Tracer) -> None:
        """Also for a job without a trace: its process may have inherited that of the job whose place it takes."""
        raise NotImplementedError


class AttemptEnded(UndroppableMessage):
    """Tells its server that the process of an attempt has exited."""

    __slots__ = ("attempt",)

    def __init__(self, attempt: Attempt) -> None:
        self.attempt = attempt


class Attempt:
    """The attempt ``number`` of a job.

    Attributes:
        origin: the encoded arguments of a first attempt, or the record of a job that resumes. Its process takes it.
        state: that of its server; None while the server restarts.
        ending: None after its exit: the attempt was lost.
        is_over: it was stopped, or has set its ending. It runs no further step, and sends nothing.
        last_rows: of steps, to commit with its ending.
        signals: those that are committed, by the step that waits for them. It moves them to ``received``.
        grants: those whose tries have not begun, by step.
        trace: that of its job, if the program traces.
    """

    def __init__(
        self, state: SavedState, places: Places, job: JobFunction, job_id: str, number: int, origin: bytes | JobRecord
    ) -> None:
        self.places = places
        self.signals: dict[str, StepRecord] = {}
        self.received: dict[str, None] = {}
        self.grants: dict[str, Grant] = {}
        self.function = job
        self.id = job_id
        self.number = number
        self.origin = origin
        self.trace = ""
        self.cls: type[Any] = state.fields.cls
        self.key = state.store_key
        self.kind = self.key.kind
        self.life = state.pending_rows().life
        self.writer = state.writer
        self.state: SavedState | None = state
        self.ending: Outcome | Failure | Pause | None = None
        self.is_launched = self.is_over = self.has_exited = self.has_place = False
        self._pid: Pid | None = None
        self.order: Order | None = None  # while its job runs
        self.last_rows: dict[str, bytes] | None = None
        self.is_draining = False
        self.result_waits: Any = None  # the ResultWaits of result_waits.py, while it waits for other jobs
        self._held_casts: list[tuple[tuple[Any, ...], dict[str, Any] | None]] = []

    # --- called by its server

    def spawn(self) -> None:
        tracer, job = tracing.tracer, self.function  # ``spawn`` is faster with a function than with a bound method
        context = current_scheduler().context.copy()  # the caller may be any handler, or a job that gives its place up
        if tracer is None:
            self._pid = context.run(spawn, type(job).run, job, self)
        else:
            self._pid = context.run(spawn, job.run_traced, self, tracer)
        at_end(self._pid, Attempt, self._on_exit)

    def stop(self) -> None:
        """End the attempt without a word to its server."""
        self.is_over, self.state = True, None
        if self._pid is None:
            self.places.on_exit(self)
        self._exit()

    def drain(self, *, at_once: bool = False) -> None:
        """Begin no further step, and end as interrupted when the running ones are saved. Any process may call this."""
        self.is_draining = True
        if self.is_over or not self.is_launched:
            return
        if self.order is not None:
            (self.order.end_attempt if at_once else self.order.end_after_steps)(self.interruption())
            self.places.wake_queued(self)
            return
        self.interrupt(self.interruption())
        if self._pid is None:
            self._on_exit(None)

    def on_wake_up(self) -> None:
        """A job whose result it has awaited has ended, perhaps just as this attempt was being suspended."""
        if isinstance(self.ending, Pause) and self.ending.status == "suspended":
            self.ending = self.interruption()
        elif self.result_waits is not None:
            self.result_waits.has_changed = True

    def on_granted(self, step: str, grant: Grant) -> None:
        grant.is_committed = True
        if self.order is not None:
            self.order.on_granted(step)

    def _exit(self) -> None:
        if self._pid is not None and not self.has_exited:
            reason = Kill() if (process_info(self._pid) or {}).get("trap_exits") else OVER
            current_scheduler().exit(self.writer.pid, self._pid, reason)

    def adopt(self, state: SavedState) -> None:
        """Continue with the instance that has replaced a crashed one."""
        self.state, server = state, state.pid
        state.agenda.has_attempted = True
        casts, self._held_casts = self._held_casts, []
        for request, keywords in casts:
            current_scheduler().cast(server, request, CAST, keywords)
        if self.has_exited:
            send(server, AttemptEnded(self))

    def _on_exit(self, _: Pid | None) -> None:
        if self.ending is None and is_stopping():
            self.ending = self.interruption()
        self.is_over = self.has_exited = True
        self.result_waits = None  # which refers to this object
        if self.state is not None:
            send(self.state.pid, AttemptEnded(self))
        self.places.on_exit(self)

    # --- called by the job

    def check(self) -> None:
        """Unwind a task that continues after the end of the attempt."""
        if self.is_over:
            raise ProcessExit(OVER)

    async def confirm(self) -> None:
        """Wait until the store has confirmed the server: another instance may have cancelled or resumed the job."""
        while self.state is None or not await self.state.is_current():
            self.check()
            await asyncio.sleep(RETRY_S)
        self.check()

    def check_failure(self) -> None:
        """Called before an error is saved. If the node stops, that may be its cause, so the next attempt decides."""
        self.check()
        if is_stopping():
            self.pause(self.interruption())

    def interruption(self) -> Pause:
        """Return the ending after which the job resumes at once, and that does not count as a loss."""
        return Pause("interrupted", self.writer.clock.unix_ms())

    def take_place(self) -> asyncio.Future[None]:
        return self.places.take_place(self)

    def give_up_place(self) -> None:
        """The job only waits."""
        if self.has_place:
            self.places.give_up_place(self)

    def end(self, ending: Outcome | Failure | Pause, last_rows: dict[str, bytes] | None = None) -> None:
        if not self.is_over:
            self.is_over, self.ending, self.last_rows = True, ending, last_rows

    def interrupt(self, pause: Pause, last_rows: dict[str, bytes] | None = None) -> None:
        """End the attempt from anywhere, and leave the job to a later one."""
        self.end(pause, last_rows)
        self._exit()

    def pause(self, pause: Pause) -> NoReturn:
        """As ``interrupt``, from one of its tasks."""
        self.interrupt(pause)
        raise ProcessExit(OVER)

    async def call(
        self,
        method: str,
        arguments: tuple[Any, ...],
        keywords: dict[str, Any] | None = None,
        timeout_s: float | None = None,
    ) -> Any:
        """Call the server. Without a timeout the call waits out a restart, a full mailbox and a slow store."""
        request = (self.id, self.number, *arguments)
        while True:
            self.check()
            if self.state is not None:
                server = self.state.pid
                try:
                    return await current_scheduler().call(server, request, timeout_s, method, keywords)
                except (Overloaded, MailboxFull) as error:
                    if timeout_s is not None or not _is_about(error, server):
                        raise
                except (NoProcessError, NotSaved, ServerExited) as error:
                    is_not_taken = isinstance(error, NoProcessError) and error.dest == server
                    if method not in (SAVE, SAVE_ALL, ASK, RELEASE) and not is_not_taken:
                        self.check()
                        raise
            await asyncio.sleep(RETRY_S)

    def cast(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> None:
        self.check()
        request = (self.id, self.number, *arguments)
        if self.state is not None:
            current_scheduler().cast(self.state.pid, request, CAST, keywords or None)
        elif len(self._held_casts) < HELD_CASTS_MAX:
            self._held_casts.append((copy_arguments(request), copy_keywords(keywords)))
        else:
            self._held_casts.clear()
            self.pause(self.interruption())  # the next attempt sends them again


def _is_about(error: Overloaded | MailboxFull, server: Pid) -> bool:
    """Whether the server has not taken the call. If not, its method has run, and raised the error as a Refusal."""
    return server in error.args
