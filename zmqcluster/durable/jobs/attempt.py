"""An attempt of a job: its process, its messages to its server, and the steps that it has open.

An *attempt* is one run of a job's function, from its top, in a process of its own. It ends with an Outcome, an
AttemptFailure, or an AttemptPause, after which the job needs another attempt. One that exits otherwise is *lost*.
A *step* is a ``zc.step``, a ``zc.sleep`` or a ``zc.wait``. It is *open* from the job's request until the job has its
result. A *try* is one call of a step's function. A *permit* is the permission of a limit for a try, or for a whole job.

Rules:

- An attempt stores nothing itself. It calls its server, whose handlers commit.
- The process is not linked to the server. It sets its ending and exits, and the server commits that ending.
- If the server crashes, the attempt continues without one, until the next instance adopts or stops it.
"""

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, NoReturn, Protocol, cast

from zmqcluster.core import UndroppableMessage, at_end, copy_arguments, copy_keywords, current_scheduler
from zmqcluster.durable.jobs.record import JobRecord, ReusedKey, Status
from zmqcluster.durable.jobs.row_format import Outcome, StepRecord
from zmqcluster.durable.jobs.snapshots import DataSnapshot
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_writer import StateWriter
from zmqcluster.errors import ConfigError, MailboxFull, NoProcessError, NotSaved, Overloaded, ProcessExit, ServerExited
from zmqcluster.exits import Kill, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import process_info, send, spawn

# Typed methods that ``@job`` adds to its class. Their first arguments are the job's id and the attempt's number.
CALL = "@job call"
CAST = "@job cast"
SAVE = "@job save"
SAVE_ALL = "@job save all"
ASK = "@job ask"  # for a permit
RELEASE = "@job release"  # of permits
LEND = "@job lend"  # the permit of the whole job, until a retry
IDEMPOTENT = (SAVE, SAVE_ALL, ASK, RELEASE, LEND)

# Parts of the problem of a job that is held for a reused key.
REUSED_KEY = "KeyReused: "  # its beginning
NEW_CALL = ". The new call is "  # the rest has values of the program, and is not logged

OVER = Shutdown("the attempt of the job is over")
RETRY_S = 0.05  # between two tries of a call that the server has not taken
HELD_CASTS_MAX = 10_000  # that wait while the server restarts
# A step needs no revision check of its own within ANSWERED_S of the store's answer to a request no older than ASKED_S.
ANSWERED_S = 0.01
ASKED_S = 1.0


# --- how an attempt ends


class AttemptPause(NamedTuple):
    """The ending of an attempt whose job needs another attempt at ``wake_ms``."""

    status: Status
    wake_ms: int
    problem: str = ""  # why the job is held
    awaited: tuple[str, ...] = ()  # the signals for which the job waits
    number: int = 0  # the highest number of the job's steps
    permits: tuple[str, ...] = ()  # the steps whose permits the job waits for
    reused_key: ReusedKey | None = None  # the job is held until an operator decides on this call
    passed_numbers: range | None = None  # the job is held because it has passed over these steps: see replay.py


class AttemptFailure(NamedTuple):
    """The ending of an attempt whose job has raised. These are fields of a FailedJob."""

    error_type: str
    text: str
    steps: list[bytes]
    tries_count: int
    reaction: bytes


def held(problem: str) -> AttemptPause:
    """Return the pause of a job that the deployed code cannot run. The server chooses the time to try again."""
    return AttemptPause("waiting", 0, problem)


class AttemptEnded(UndroppableMessage):
    """Tells a server that the process of one of its attempts has exited."""

    __slots__ = ("attempt",)

    def __init__(self, attempt: Attempt) -> None:
        self.attempt = attempt


# --- open steps

Phase = Literal[
    "replaying",  # it has ended in an earlier attempt, and the job gets the saved end
    "working",  # its function runs, or it is being saved. A graceful end of the attempt waits for such steps
    "idle",  # it waits: to begin, for a time, a signal, a permit or another job, or to be delivered
]


class OpenStep:
    """An open step.

    Attributes:
        saved: its record from an earlier attempt. For a sleep or a wait, that may be the record of its beginning.
        task: the task that awaits it.
        asked_s: the loop's time at which the job has asked for it.
        seen: the number of the last end that the job had received by then.
        is_alone: whether the attempt's own process awaits it, and no other step has been open meanwhile.
        lag_ms: how long the job has taken to ask for it, if that was not a prompt reaction to an end.
        function: that of ``zc.step``, once its first try is under way.
        snapshot: of the data in its arguments, if it has any and may run.
        permit: the name of the permit that it is asking for: its own name, or "" for that of its whole job.
        end_status: the status of its StepRecord, once it has ended. ``number`` is 0 unless it has in this attempt.
    """

    __slots__ = (
        "_cancels_count", "asked_s", "end_status", "fingerprint", "function", "is_alone", "lag_ms", "name", "number",
        "permit", "phase", "saved", "seen", "snapshot", "task",
    )

    def __init__(
        self, name: str, fingerprint: int, saved: StepRecord | None, task: Any, asked_s: float, seen: int
    ) -> None:
        self.name = name
        self.fingerprint = fingerprint
        self.saved = saved
        self.task: asyncio.Task[Any] = task
        self.asked_s = asked_s
        self.seen = seen
        self.phase: Phase = "idle"
        self.is_alone = True
        self.lag_ms = 0
        self.function: Any = None
        self.snapshot: DataSnapshot | None = None
        self.permit: str | None = None
        self.end_status = ""
        self.number = 0
        self._cancels_count = 0

    def begin_beside(self, oldest: OpenStep, lag_ms: int) -> None:
        """Note that this step is not alone, and that the oldest open step no longer is."""
        oldest.is_alone = False
        self.is_alone = False
        self.lag_ms = lag_ms
        self._cancels_count = self.task.cancelling()

    def watch(self, snapshot: DataSnapshot | None) -> None:
        self.snapshot = snapshot

    def begin_function(self, function: Any) -> None:
        self.function = function

    def ask_for(self, permit: str | None) -> None:
        self.permit = permit

    def replay(self, status: str) -> None:
        """Note that the step has ended in an earlier attempt."""
        self.phase = "replaying"
        self.end_status = status

    def reopen(self) -> None:
        """Forget the saved cancellation of the step, so that it runs like a new one."""
        self.phase = "idle"
        self.saved = None
        self.end_status = ""

    def end(self, status: str, number: int) -> None:
        self.end_status = status
        self.number = number

    def take_cancellation(self) -> bool:
        """Return whether the task was cancelled since it asked for the step, or since the last call."""
        is_cancelled = self.task.cancelling() > self._cancels_count
        if is_cancelled:
            self._cancels_count = self.task.cancelling()
        return is_cancelled


class OpenSteps(dict[str, OpenStep]):
    """The open steps of an attempt by name, the oldest first.

    Attributes:
        process: the attempt's own task, in which the job's function runs.
        names: of all steps that the job has asked for in this attempt, also of those that are no longer open.
        working_count: how many steps are in the phase "working".
    """

    __slots__ = ("names", "process", "working_count")

    def __init__(self, process: Any) -> None:
        self.process: Any = process
        self.names: dict[str, None] = {}  # unlike a set, it is not tracked by the garbage collector
        self.working_count = 0

    def add(self, step: OpenStep) -> None:
        self.names[step.name] = None
        self[step.name] = step

    def remove(self, step: OpenStep) -> None:
        del self[step.name]
        self.stop_work(step)

    def forget_task(self, step: OpenStep) -> None:
        """Break a cycle: the task of a failed step keeps the error, whose traceback refers to the step."""
        step.task = self.process

    def start_work(self, step: OpenStep) -> None:
        if step.phase == "idle":
            step.phase = "working"
            self.working_count += 1

    def stop_work(self, step: OpenStep | None) -> None:
        if step is not None and step.phase == "working":
            step.phase = "idle"
            self.working_count -= 1

    def close(self) -> None:
        """Cancel the steps that other tasks still run, as ``gather`` leaves them after an error."""
        for step in list(self.values()):
            if step.task is not self.process:
                step.task.cancel()
        self.process = None  # its context refers to this object, and a cycle would wait for the garbage collector


# --- all that an attempt knows of limits


class Permits(Protocol):
    """The permits of one attempt. ``writer.limits`` supplies the implementation."""

    async def acquire(self, step: OpenStep | None, terms: PermitTerms | None) -> None:
        """Wait until the next try of ``step`` has its permits: its job's, and its own if it has ``terms``.

        The step's own grant is then in ``Attempt.grants``. Without a step, acquire the permit of the whole job before
        its code runs, or else pause the attempt.
        """

    def release(self, step: OpenStep) -> None:
        """Free the permit of a step that was cancelled. Any other end of a try frees the permit with its commit."""

    async def on_pause(self, step: OpenStep, terms: PermitTerms | None, retry_ms: int) -> None:
        """Wait until the Unix time of the step's next try. Meanwhile, the job may lend its own permit to others."""


class PermitTerms(NamedTuple):
    """What a step or a job asks of a limit. ``limit(group=..., priority=..., cost=...)`` returns it."""

    limit: str
    group: str = ""
    priority: int = 0
    cost: float = 1


class HasTerms:
    """Base class of ``Limit``. The default terms apply where the limit is passed without being called."""

    name: str


def terms_of(limit: object) -> PermitTerms:
    """Return the terms of the argument ``limit=``. Raises ConfigError."""
    if isinstance(limit, HasTerms):
        return PermitTerms(limit.name)
    if not isinstance(limit, PermitTerms):
        raise ConfigError(f"limit= is a zc.Limit, or the result of calling one with group=..., not {limit!r:.80}")
    return limit


@dataclass(slots=True)
class Grant:
    """A permit that a limit has granted for one try. The attempt may use it once its server has committed it."""

    limit: str
    pace: Any  # only limits read it
    kept_ticket: str = ""  # set if the job has kept this permit, so that the limit has not just granted it
    is_committed: bool = False


# --- the attempt


class JobFunction:
    """Base class of the descriptor that ``@job`` creates."""

    function: Callable[..., Any]
    name: str
    limit: Any = None

    def terms_for(self, encoded: bytes) -> PermitTerms:
        """Return what a job with these encoded arguments asks of its ``limit``."""
        raise NotImplementedError

    async def run(self, attempt: Attempt) -> None:
        """Run the job. This is the body of the attempt's process."""
        raise NotImplementedError

    async def run_traced(self, attempt: Attempt, tracer: tracing.Tracer) -> None:
        """As ``run``, in the job's trace. A job without a trace needs this too, so that it inherits no other job's."""
        raise NotImplementedError


class JobObserver(Protocol):
    """A server of this package that stands for one job, and sets ``_observes_jobs``.

    These methods run in the handler that changes the job, so what they change needs no commit of its own. They must not
    raise. The server's letters run no code of the program, and it is forgotten although its job has failed.
    """

    def _job_title(self) -> str:
        """Return the name under which people see the job, in place of that of its method. It contains a dot."""
        ...

    def _on_job_resumed(self, record: JobRecord) -> None: ...

    def _on_job_permitted(self, record: JobRecord, attempt: Attempt) -> None:
        """Note that the attempt gets the permit of its whole job."""

    def _on_job_ended(self, ending: Outcome | AttemptFailure, attempt: Attempt | None) -> None: ...


class AttemptPool(Protocol):
    """The attempts of a node. Only an attempt that has one of its slots may run a step."""

    running_attempts: dict[Attempt, None]

    def take_slot(self, attempt: Attempt) -> asyncio.Future[None]: ...

    def free_slot(self, attempt: Attempt) -> None: ...

    def admit_lingering(self, attempt: Attempt) -> bool: ...

    def is_closed(self, kind: str) -> bool: ...

    def wake_queued(self, attempt: Attempt) -> None: ...

    def on_exit(self, attempt: Attempt) -> None: ...

    def count(self, kind: str, event: str) -> None: ...


class Runner(Protocol):
    """What runs the steps of an attempt."""

    open: OpenSteps

    def schedule(self) -> None:
        """Call ``advance`` once the job has reacted to what has just happened."""

    def advance(self) -> float | None:
        """Do the next thing for the open steps. Return after how many seconds to be called again."""

    def on_granted(self, name: str) -> None: ...

    def on_wake_up(self) -> None: ...

    def unfinished_oldest(self) -> str | None: ...

    def end_attempt(self, pause: AttemptPause) -> None: ...


class Attempt:
    """The attempt ``number`` of a job.

    Attributes:
        state: that of its server; None while the server restarts.
        name: that under which people see its job.
        trace: that of its job, if the program traces.
        steps: runs its steps, while the job's code runs.
        signals: the committed signals that the job has not taken, by the name of the step that waits for each.
        received: the steps that have handed their signal to the job.
        grants: the grants whose tries have not begun, by the name of the step.
        answered_s: the loop's time at which the store has last answered for this attempt.
        closing: the pause with which it ends when no step works any more, at the latest at ``closing_by_s``.
            Meanwhile no step begins.
        ending: how it has ended. ``last_rows`` are rows of steps, which the server commits with the ending.
        has_rested: its job has waited, and must look for a stored cancellation: see cancellation.py.
        tries_count: how many tries of steps it has begun.
        is_launched: its number is committed, so it may run.
        is_draining: its node stops, or its server moves.
        is_over: it was stopped, or has set its ending. It runs no further step, and sends nothing.
    """

    __slots__ = (
        "__weakref__", "_handover", "_held_casts", "_origin", "_pid", "answered_s", "closing", "closing_by_s", "cls",
        "ending", "function", "grants", "has_exited", "has_rested", "id", "is_draining", "is_launched", "is_over",
        "key", "kind", "last_rows", "life", "loop", "name", "number", "pool", "received", "signals", "state", "steps",
        "trace", "tries_count", "writer",
    )

    def __init__(
        self,
        state: SavedState,
        pool: AttemptPool,
        function: JobFunction,
        job_id: str,
        number: int,
        origin: bytes | JobRecord,
        is_draining: bool,
        trace: str,
        name: str,
    ) -> None:
        self.state: SavedState | None = state
        self.pool = pool
        self.function = function
        self.name = name
        self._handover: object = None
        self.id = job_id
        self.number = number
        self._origin = origin
        self.trace = trace
        self.cls: type[Any] = state.fields.cls
        self.key = state.store_key
        self.kind = self.key.kind
        self.life = state.pending_rows().life
        self.writer = cast(StateWriter, state.writer)
        self.loop = current_scheduler().loop  # asyncio would ask the kernel for the process id to find it
        self.steps: Runner | None = None
        self.signals: dict[str, StepRecord] = {}
        self.received: dict[str, None] = {}
        self.grants: dict[str, Grant] = {}
        self.answered_s = 0.0
        self.closing: AttemptPause | None = None
        self.closing_by_s = math.inf
        self.ending: Outcome | AttemptFailure | AttemptPause | None = None
        self.last_rows: dict[str, bytes] | None = None
        self.has_rested = number > 1
        self.tries_count = 0
        self.is_launched = False
        self.is_draining = is_draining
        self.is_over = False
        self.has_exited = False
        self._pid: Pid | None = None
        self._held_casts: list[tuple[tuple[Any, ...], dict[str, Any] | None]] = []

    # --- called by its server and its pool

    @property
    def runs_concurrent_step(self) -> bool:
        """Whether a step with a function is open, beside which the job may begin others."""
        if self.steps is None:
            return False
        return any(step.function is not None and not step.is_alone for step in self.steps.open.values())

    def handover[H](self, cls: type[H]) -> H:
        """Return the object through which its job's code and a JobObserver exchange values. The first call makes it."""
        if self._handover is None:
            self._handover = cls()
        return cast(H, self._handover)

    def launch(self) -> None:
        self.is_launched = True

    def on_rest(self) -> None:
        self.has_rested = True

    def spawn(self) -> None:
        """Start the process, in a clean context: the caller may be any handler, or a job that frees its slot."""
        context = current_scheduler().context.copy()
        function = self.function
        if tracing.tracer is None:
            self._pid = context.run(spawn, type(function).run, function, self)  # faster than with a bound method
        else:
            self._pid = context.run(spawn, function.run_traced, self, tracing.tracer)
        at_end(self._pid, Attempt, self._on_exit)

    def stop(self) -> None:
        """End the attempt without a message to its server."""
        self.is_over = True
        self.state = None
        if self._pid is None:
            self.pool.on_exit(self)
        self._exit()

    def drain(self, *, at_once: bool = False) -> None:
        """Begin no further step, and end as interrupted when the running ones are saved. Any process may call this."""
        self.is_draining = True
        if self.is_over or not self.is_launched:
            return
        if self.steps is None:  # the job's code has not begun
            self.interrupt(self.interruption())
            if self._pid is None:
                self._on_exit(None)
            return
        if at_once:
            self.steps.end_attempt(self.interruption())
        else:
            self.end_after_steps(self.interruption())
        self.pool.wake_queued(self)

    def on_signal(self, step: str, record: StepRecord) -> None:
        """Take a committed signal for the wait ``step``."""
        self.signals[step] = record
        if self.steps is not None:
            self.steps.schedule()

    def on_granted(self, step: str, grant: Grant) -> None:
        """Let the attempt use a grant, which is now committed."""
        grant.is_committed = True
        if self.steps is not None:
            self.on_answer()
            self.steps.on_granted(step)

    def on_wake_up(self) -> None:
        """Note that a job whose result this one awaits has ended, perhaps just as this attempt was being suspended."""
        if isinstance(self.ending, AttemptPause) and self.ending.status == "suspended":
            self.ending = self.interruption()
        elif self.steps is not None:
            self.steps.on_wake_up()

    def on_server_exit(self) -> None:
        """Continue without a server, until ``adopt`` or ``stop``."""
        self.state = None

    def adopt(self, state: SavedState) -> None:
        """Continue with the instance that has replaced a crashed one."""
        self.state = state
        state.agenda.on_job_attempt()
        casts = self._held_casts
        self._held_casts = []
        for request, keywords in casts:
            current_scheduler().cast(state.pid, request, CAST, keywords)
        if self.has_exited:
            send(state.pid, AttemptEnded(self))

    def _exit(self) -> None:
        if self._pid is not None and not self.has_exited:
            traps_exits = (process_info(self._pid) or {}).get("trap_exits")
            current_scheduler().exit(self.writer.pid, self._pid, Kill() if traps_exits else OVER)

    def _on_exit(self, _: Pid | None) -> None:
        if self.ending is None and is_stopping():
            self.ending = self.interruption()
        self.is_over = True
        self.has_exited = True
        if self.state is not None:
            send(self.state.pid, AttemptEnded(self))
        self.pool.on_exit(self)

    # --- called in its process: the beginning and the end

    def take_origin(self) -> bytes | JobRecord:
        """Return the encoded arguments of a first attempt, or the record of a job that resumes, and forget them."""
        origin = self._origin
        self._origin = b""
        return origin

    def on_code_begins(self, steps: Runner) -> None:
        self.steps = steps
        self.answered_s = self.loop.time()

    def on_try_begins(self) -> None:
        self.tries_count += 1

    def on_code_ended(self) -> None:
        self.is_over = True
        self.steps = None

    def check(self) -> None:
        """Unwind a task that continues after the end of the attempt."""
        if self.is_over:
            raise ProcessExit(OVER)

    def check_failure(self) -> None:
        """Call this before the job fails. If the node stops, that may be the cause, so the next attempt decides."""
        self.check()
        if is_stopping():
            self.pause(self.interruption())

    def interruption(self) -> AttemptPause:
        """Return the ending after which the job resumes at once, and that does not count as a loss."""
        return AttemptPause("interrupted", self.writer.clock.unix_ms())

    def end(self, ending: Outcome | AttemptFailure | AttemptPause, last_rows: dict[str, bytes] | None = None) -> None:
        """Set the ending, unless the attempt is over already. The caller then lets the process return."""
        if not self.is_over:
            self.is_over = True
            self.ending = ending
            self.last_rows = last_rows

    def end_after_steps(self, pause: AttemptPause, within_s: float = math.inf) -> None:
        """Begin no further step, and end when those that work are saved. The first pause counts."""
        if self.closing is None:
            self.closing = pause
            self.closing_by_s = self.loop.time() + within_s
        if self.steps is not None:
            self.steps.schedule()

    def interrupt(self, pause: AttemptPause, last_rows: dict[str, bytes] | None = None) -> None:
        """End the attempt now, from any process, and leave the job to a later one."""
        self.end(pause, last_rows)
        self._exit()

    def pause(self, pause: AttemptPause) -> NoReturn:
        """As ``interrupt``, from one of the attempt's own tasks."""
        self.interrupt(pause)
        raise ProcessExit(OVER)

    def on_not_cancelled(self) -> None:
        self.has_rested = False

    def end_as_cancelled(self) -> NoReturn:
        """End the job now, from one of the attempt's own tasks."""
        self.end(Outcome(self.function.name, "cancelled"))
        self._exit()
        raise ProcessExit(OVER)

    # --- called in its process: signals and grants

    def take_signal(self, step: str) -> StepRecord | None:
        return self.signals.pop(step, None)

    def on_signal_received(self, step: str) -> None:
        self.received[step] = None

    def take_grant(self, step: str) -> Grant | None:
        return self.grants.pop(step, None)

    # --- called in its process: whether its server is still the current instance

    def on_answer(self) -> None:
        """Note that the store has just answered, and has so confirmed the server."""
        self.answered_s = self.loop.time()

    def may_be_stale(self) -> bool:
        """Return whether the store must confirm the server before a step has an effect."""
        state = self.state
        if state is None:
            return True
        if not state.may_be_stale():
            return False
        now_s = self.loop.time()
        return now_s - self.answered_s > ANSWERED_S or now_s - state.confirmed_s > ASKED_S

    async def confirm(self) -> None:
        """Wait until the store has confirmed the server: another instance may have cancelled or resumed the job."""
        while self.state is None or not await self.state.is_current():
            self.check()
            await asyncio.sleep(RETRY_S)
        self.check()

    # --- called in its process: messages to its server

    async def call(
        self,
        method: str,
        arguments: tuple[Any, ...],
        keywords: dict[str, Any] | None = None,
        timeout_s: float | None = None,
    ) -> Any:
        """Call the server. Without a timeout, the call waits out a restart, a full mailbox and a slow store."""
        request = (self.id, self.number, *arguments)
        while True:
            self.check()
            if self.state is not None:
                server = self.state.pid
                try:
                    return await current_scheduler().call(server, request, timeout_s, method, keywords)
                except (Overloaded, MailboxFull) as error:
                    # An error about another process was raised by the server's method, which has therefore run.
                    is_not_taken = server in error.args
                    if timeout_s is not None or not is_not_taken:
                        raise
                except (NoProcessError, NotSaved, ServerExited) as error:
                    is_not_taken = isinstance(error, NoProcessError) and error.dest == server
                    if method not in IDEMPOTENT and not is_not_taken:
                        self.check()
                        raise
            await asyncio.sleep(RETRY_S)

    def cast(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> None:
        """Send a cast to the server, or keep it while the server restarts."""
        self.check()
        request = (self.id, self.number, *arguments)
        if self.state is not None:
            current_scheduler().cast(self.state.pid, request, CAST, keywords or None)
        elif len(self._held_casts) < HELD_CASTS_MAX:
            self._held_casts.append((copy_arguments(request), copy_keywords(keywords)))
        else:
            self._held_casts.clear()
            self.pause(self.interruption())  # the next attempt sends them again
