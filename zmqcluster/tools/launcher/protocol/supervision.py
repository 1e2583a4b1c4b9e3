"""Supervision of OS processes: restarts, backoff and the ordered stop. A protocol core.

    BACKOFF ──its delay is over──> RUNNING ──its main process exits──> EXITED ──no process is left──> ENDED
       ^                                                                  │
       └───────────────────────── it has failed ──────────────────────────┘

A stop takes one stage at a time, from the first, and waits until the stage has ended. The later stages are still
restarted meanwhile, because the earlier ones may need them to finish their work. A reload is such a stop, followed by
a new start of all programs.

A *job* has programs in ``until``. It starts one stage at a time, from the last, and waits until that stage is ready.
When a job ends by itself, each stage after those programs *drains* before it gets SIGTERM: its programs finish the
messages that they hold. Both waits rest on the reports of support/up_channel.py, and end if a program stays silent.
A program that has closed all its Buses by itself is *finishing* its work, and gets no SIGTERM then.

An exit code is negative if a signal has ended the process, as in ``subprocess``.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from signal import SIGINT, SIGTERM

from zmqcluster.support.up_channel import ChannelEvent
from zmqcluster.tools.launcher.protocol.audit import LossAudit

BACKOFF_MS_MIN, BACKOFF_MS_MAX = 200, 5_000
STEADY_MS = 10_000  # a program that fails sooner has failed at its start
SLOW_STOP_MS = 3_000  # after this time, the user is told which program holds up the stop
LEFTOVER_MS = 5_000  # for the processes that a program leaves behind when it exits by itself
ECHO_MS = 50  # wrappers such as ``timeout`` send one signal twice: to their child, and to its process group
SILENT_START_MS = 30_000  # a job waits so long for a program that reports nothing, and may be loading a model
SLOW_START_MS = 3_000  # after this time, the user is told which program holds up the start
ACTIVE_START_MS = 1_000  # for one that uses its Bus without subscribing, and may need the earlier stages
FROZEN_MS = 60_000  # a drain waits so long for the next report. An async reader may block its node for one message
TERMINATED_CODES = (0, -SIGTERM, 128 + SIGTERM)
FINISHING = "has ended its subscriptions, so the job waits until it exits"


@dataclass(frozen=True, slots=True, kw_only=True)
class LaunchPolicy:
    """What differs between the commands that use the launcher."""

    stop_ms: int  # a program is killed if it is still running this long after SIGTERM
    done_code: int = 0  # the exit code of a program that has finished its work
    fatal_code: int | None = None  # the exit code of a program that can never start
    failures_max: int | None = None  # this many failed starts in a row stop all programs
    until: frozenset[str] = frozenset()  # these programs are never restarted, and their end stops the others
    reloads: bool = False  # a program that cannot start waits for ``on_change``


@dataclass(frozen=True, slots=True)
class StartProgram:
    name: str


@dataclass(frozen=True, slots=True)
class DrainProgram:
    name: str


@dataclass(frozen=True, slots=True)
class TerminateProgram:
    name: str


@dataclass(frozen=True, slots=True)
class KillProgram:
    name: str


@dataclass(frozen=True, slots=True)
class ProgramNote:
    """A line for the user. The text continues the program's name, or is about all programs if the name is None."""

    name: str | None
    text: str
    is_failure: bool = False
    is_end: bool = False  # it belongs after the program's last output


LaunchEffect = StartProgram | DrainProgram | TerminateProgram | KillProgram | ProgramNote


class _Status(Enum):
    BACKOFF = auto()
    RUNNING = auto()
    EXITED = auto()
    ENDED = auto()


@dataclass(slots=True)
class _Supervised:
    name: str
    status: _Status = _Status.ENDED
    started_ms: int = 0
    lived_ms: int = 0
    code: int = 0
    failures_count: int = 0  # failed starts in a row
    is_stopping: bool = False  # the stop has reached its stage
    restart_ms: int | None = None
    slow_ms: int | None = None
    kill_ms: int | None = None
    ready_ms: int | None = None  # the earlier stages of a job start then at the latest
    is_start_noted: bool = False
    is_active: bool = False
    readers: set[str] = field(default_factory=set)  # the keys of its Buses that have yet to drain
    has_closed_bus: bool = False
    has_idle_bus: bool = False  # which has drained, and waits for further messages
    was_asked: bool = False  # to drain
    is_drain_noted: bool = False
    frozen_ms: int | None = None  # its drain ends then, unless it reports again

    @property
    def holds_up_stop(self) -> bool:
        """In a drain: whether the program has work left."""
        is_finishing = self.has_closed_bus and not (self.readers or self.has_idle_bus)
        return self.status is _Status.RUNNING and (self.frozen_ms is not None or is_finishing)

    @property
    def slow_start_ms(self) -> int | None:
        """When the user is told that the job is waiting for this program."""
        is_awaited = self.ready_ms is not None and not self.is_active
        return self.started_ms + SLOW_START_MS if is_awaited and not self.is_start_noted else None


class Supervision:
    """The state of all programs. Each ``on_`` method returns the effects that the launcher must perform."""

    def __init__(self, stages: Sequence[Sequence[str]], policy: LaunchPolicy) -> None:
        self._policy = policy
        self._stages = [[_Supervised(name) for name in stage] for stage in stages]
        self._programs = {program.name: program for stage in self._stages for program in stage}
        self._is_stopping = False
        self._is_reloading = False
        self._signals_ms: dict[int, int] = {}  # when each signal first came
        self._unfinished = set(policy.until)
        self._unstarted: list[list[_Supervised]] = []  # the stages of a job
        self._may_drain = bool(policy.until)
        self.audit = LossAudit(stages, policy.until)
        self.failed: dict[str, None] = {}  # the programs that have failed or been killed since the last reload
        self.final_codes: list[int] = []  # of the failures that no restart has followed

    @property
    def is_over(self) -> bool:
        return self._have_all_ended() and (self._is_stopping or not self._policy.reloads)

    @property
    def is_interrupted(self) -> bool:
        """Whether a program of ``until`` has not ended by itself."""
        return bool(self._unfinished)

    def deadline_ms(self) -> int | None:
        """Return when ``on_tick`` is next due."""
        times_ms = (
            due
            for each in self._programs.values()
            for due in (each.restart_ms, each.slow_ms, each.kill_ms, each.slow_start_ms, each.ready_ms, each.frozen_ms)
        )
        return min((due for due in times_ms if due is not None), default=None)

    def on_start(self, now_ms: int) -> list[LaunchEffect]:
        self.failed.clear()
        self.final_codes.clear()
        for program in self._programs.values():
            program.failures_count = 0
        if self._policy.until:
            self._unstarted = list(self._stages)
            return self._continue_start(now_ms)
        return [self._start(program, now_ms) for program in self._programs.values()]

    def on_tick(self, now_ms: int) -> list[LaunchEffect]:
        effects: list[LaunchEffect] = []
        for program in self._programs.values():
            if program.restart_ms is not None and program.restart_ms <= now_ms:
                effects.append(self._start(program, now_ms))
            elif program.kill_ms is not None and program.kill_ms <= now_ms:
                effects += self._kill(program)
            elif program.kill_ms is not None and program.slow_ms is not None and program.slow_ms <= now_ms:
                program.slow_ms = None
                text = f"is still stopping, and will be killed in {(program.kill_ms - now_ms) / 1000:.0f} s"
                effects.append(ProgramNote(program.name, text))
            elif program.ready_ms is not None and program.ready_ms <= now_ms:
                program.ready_ms = None
                self.audit.on_skipped(program.name)
                text = f"has not subscribed within {(now_ms - program.started_ms) / 1000:.0f} s"
                effects.append(ProgramNote(program.name, f"{text}; starting the next entry without it"))
            elif program.slow_start_ms is not None and program.slow_start_ms <= now_ms:
                program.is_start_noted = True
                text = f"has not subscribed yet; the next entry waits for at most {SILENT_START_MS // 1000} s"
                effects.append(ProgramNote(program.name, text))
            elif program.frozen_ms is not None and program.frozen_ms <= now_ms:
                program.frozen_ms = None
                self.audit.on_silent(program.name)
                effects.append(ProgramNote(program.name, f"has not answered for {FROZEN_MS // 1000} s"))
                effects += self._continue_stop(now_ms)
        return effects + self._continue_start(now_ms)

    def on_report(self, name: str, event: str, key: str, now_ms: int) -> list[LaunchEffect]:
        """A line has appeared in the channel. ``event`` is a ``ChannelEvent``."""
        self.audit.on_report(name, event, key)
        program = self._programs.get(name)
        if program is None or program.status is not _Status.RUNNING:
            return []
        match event:
            case ChannelEvent.ACTIVE if program.ready_ms is not None and not program.is_active:
                program.is_active = True
                program.ready_ms = now_ms + ACTIVE_START_MS
            case ChannelEvent.READY:
                program.ready_ms = None
                return self._continue_start(now_ms)
            case ChannelEvent.READING if not program.was_asked:
                program.readers.add(key)
            case ChannelEvent.DRAINING if program.frozen_ms is not None:
                program.frozen_ms = now_ms + FROZEN_MS
                if not program.is_drain_noted:
                    program.is_drain_noted = True
                    return [ProgramNote(name, "is finishing its messages")]
            case ChannelEvent.DRAINED | ChannelEvent.CLOSED:
                program.readers.discard(key)
                program.has_closed_bus |= event == ChannelEvent.CLOSED
                program.has_idle_bus |= event == ChannelEvent.DRAINED
                if program.frozen_ms is not None and not program.readers:
                    program.frozen_ms = None
                    notes = [ProgramNote(name, FINISHING)] if program.holds_up_stop else []
                    return [*notes, *self._continue_stop(now_ms)]
        return []

    def on_exit(self, name: str, code: int, now_ms: int) -> list[LaunchEffect]:
        """The main process of a program has exited. ``on_gone`` follows when its other processes have ended too."""
        program = self._programs[name]
        program.status = _Status.EXITED
        program.code = code
        program.ready_ms = program.frozen_ms = None
        program.readers.clear()
        program.has_closed_bus = program.has_idle_bus = False
        program.lived_ms = now_ms - program.started_ms
        if not program.is_stopping:
            program.kill_ms = now_ms + LEFTOVER_MS
        return [TerminateProgram(name)]

    def on_gone(self, name: str, now_ms: int) -> list[LaunchEffect]:
        program = self._programs[name]
        self._end(program)
        if program.is_stopping and program.code in (*TERMINATED_CODES, self._policy.done_code):
            effects: list[LaunchEffect] = [ProgramNote(name, "has stopped", is_end=True)]
        elif program.code == self._policy.done_code:
            effects = [ProgramNote(name, "has finished", is_end=True)]
            self.audit.on_finished(name)
        else:
            effects = self._on_failure(program, now_ms)
        if name in self._unfinished and not program.is_stopping:
            self._unfinished.remove(name)
            self._is_stopping = self._is_stopping or not self._unfinished
        return effects + self._continue_stop(now_ms) + self._continue_start(now_ms)

    def on_stop(self, now_ms: int) -> list[LaunchEffect]:
        self._is_stopping = True
        self._may_drain = False
        return self._continue_stop(now_ms)

    def on_signal(self, number: int, now_ms: int) -> list[LaunchEffect]:
        """A signal begins the stop, and the same signal again kills all programs."""
        if number not in self._signals_ms:
            self._signals_ms[number] = now_ms
            key = "Ctrl-C" if number == SIGINT else "SIGTERM"
            return [ProgramNote(None, f"stopping; a second {key} kills the programs"), *self.on_stop(now_ms)]
        if now_ms - self._signals_ms[number] < ECHO_MS:
            return []
        effects: list[LaunchEffect] = []
        for program in self._programs.values():
            program.is_stopping = True
            if program.status is _Status.BACKOFF:
                self._end(program)
            elif program.status is not _Status.ENDED:
                effects += self._kill(program)
        return effects

    def on_change(self, path: str, now_ms: int) -> list[LaunchEffect]:
        """A source file has changed."""
        if self._is_stopping or self._is_reloading:
            return []
        self._is_reloading = True
        return [ProgramNote(None, f"{path} has changed; restarting"), *self._continue_stop(now_ms)]

    def _on_failure(self, program: _Supervised, now_ms: int) -> list[LaunchEffect]:
        policy, name = self._policy, program.name
        self.failed[name] = None
        self.audit.on_failed(name)
        is_at_start = program.lived_ms < STEADY_MS
        program.failures_count = program.failures_count + 1 if is_at_start else 0
        is_fatal = program.code == policy.fatal_code
        is_hopeless = program.failures_count == policy.failures_max
        is_broken = is_at_start and program.code > 0  # a signal says nothing about the source files

        if program.is_stopping or name in policy.until or (is_fatal and not policy.reloads):
            self.final_codes.append(program.code)
            outcome = ""
        elif policy.reloads and (is_fatal or is_hopeless or is_broken):
            outcome = "; it restarts when a file changes"
        elif is_hopeless:
            self.final_codes.append(program.code)
            self._is_stopping = True
            self._may_drain = False
            outcome = f"; it has failed {program.failures_count} times in a row, so all programs are stopped"
        else:
            delay_ms = min(BACKOFF_MS_MIN * 2 ** max(0, program.failures_count - 1), BACKOFF_MS_MAX)
            program.status = _Status.BACKOFF
            program.restart_ms = now_ms + delay_ms
            outcome = f"; restarting in {delay_ms / 1000:.1f} s"
        cause = f"exited with code {program.code}" if program.code >= 0 else f"was killed by signal {-program.code}"
        return [ProgramNote(name, cause + outcome, is_failure=True, is_end=True)]

    def _continue_start(self, now_ms: int) -> list[LaunchEffect]:
        """Start the last stage of a job that has not started, if no program of the later stages is awaited."""
        effects: list[LaunchEffect] = []
        while self._unstarted and all(each.ready_ms is None for each in self._programs.values()):
            for program in self._unstarted.pop():
                effects.append(self._start(program, now_ms))
                program.ready_ms = now_ms + SILENT_START_MS if any(self._unstarted) else None
        return effects

    def _continue_stop(self, now_ms: int) -> list[LaunchEffect]:
        """Stop the first stage that has not ended. If none is left, finish the reload."""
        if not (self._is_stopping or self._is_reloading):
            return []
        self._unstarted.clear()
        for program in self._programs.values():
            program.ready_ms = None
        drains = False  # the earlier stages feed one that has ended
        for stage in self._stages:
            effects = [effect for program in stage if drains for effect in self._drain(program, now_ms)]
            if not (drains and any(program.holds_up_stop for program in stage)):
                effects += [effect for program in stage for effect in self._stop(program, now_ms)]
            if any(program.status is not _Status.ENDED for program in stage):
                return effects
            drains = drains or (self._may_drain and any(program.name in self._policy.until for program in stage))
        self._is_reloading = False
        return [] if self._is_stopping else self.on_start(now_ms)

    def _start(self, program: _Supervised, now_ms: int) -> LaunchEffect:
        program.status = _Status.RUNNING
        program.started_ms = now_ms
        program.restart_ms = None
        program.is_stopping = False
        return StartProgram(program.name)

    def _drain(self, program: _Supervised, now_ms: int) -> list[LaunchEffect]:
        was_asked, program.was_asked = program.was_asked, True
        if was_asked:
            return []
        if not program.readers:
            return [ProgramNote(program.name, FINISHING)] if program.holds_up_stop else []
        program.frozen_ms = now_ms + FROZEN_MS
        return [DrainProgram(program.name)]

    def _stop(self, program: _Supervised, now_ms: int) -> list[LaunchEffect]:
        program.frozen_ms = None
        if program.is_stopping:
            return []
        program.is_stopping = True
        if program.status is _Status.BACKOFF:
            self._end(program)
        if program.status is not _Status.RUNNING:
            return []
        program.slow_ms = now_ms + SLOW_STOP_MS
        program.kill_ms = now_ms + self._policy.stop_ms
        return [TerminateProgram(program.name)]

    def _kill(self, program: _Supervised) -> list[LaunchEffect]:
        program.slow_ms = None
        program.kill_ms = None
        self.failed[program.name] = None
        is_running = program.status is _Status.RUNNING
        text = "has not stopped; sending SIGKILL" if is_running else "has left processes behind; sending SIGKILL"
        return [ProgramNote(program.name, text, is_failure=True), KillProgram(program.name)]

    def _end(self, program: _Supervised) -> None:
        program.status = _Status.ENDED
        program.restart_ms = None
        program.slow_ms = None
        program.kill_ms = None

    def _have_all_ended(self) -> bool:
        return all(program.status is _Status.ENDED for program in self._programs.values())
