"""Steps of one attempt, found by name. A sleep and a wait are steps without a function.

A step returns a copy of what is stored, also on its first run, and in its turn (sequencer.py). So a job sees the same
on each attempt.
"""

from __future__ import annotations

import itertools
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from sys import exception
from typing import Any, NoReturn

from zmqcluster.core import decode
from zmqcluster.errors import ConfigError, DecodeError, UsageError
from zmqcluster.otp.durable import tracing
from zmqcluster.otp.durable.jobs.attempt import Attempt
from zmqcluster.otp.durable.jobs.fingerprint import fingerprint
from zmqcluster.otp.durable.jobs.history import History
from zmqcluster.otp.durable.jobs.open_step import OpenStep
from zmqcluster.otp.durable.jobs.permits.attempt_permits import AttemptPermits
from zmqcluster.otp.durable.jobs.record import REPEATS, SLEEP, WAIT, encode_name
from zmqcluster.otp.durable.jobs.rest_runs import run_rest
from zmqcluster.otp.durable.jobs.running_step import STEP, RunningStep
from zmqcluster.otp.durable.jobs.sequencer import Sequencer
from zmqcluster.otp.durable.jobs.signals import NAME_LENGTH_MAX, wait_name
from zmqcluster.otp.durable.jobs.step_function import StepFunction

__all__ = ["STEPS", "Steps", "raised_by"]

STEPS_MAX = 10_000  # of one job
STEPS_BYTES_MAX = 64 * 1024 * 1024  # exceeded by the steps that run when it is reached
ORIGIN = "_zc_step"  # attribute of an exception: the step that has raised it
REACTION = "_zc_reaction"  # and the first step that the job has begun while it handled it

STEPS: ContextVar[Steps | None] = ContextVar("zmqcluster.steps", default=None)


class Steps:
    """It is made in the attempt's process. ``details`` are those of the job's record."""

    def __init__(self, attempt: Attempt, history: History, details: dict[str, Any]) -> None:
        self.attempt, self.history = attempt, history
        self.order = attempt.order = Sequencer(attempt, history, details)
        self.permits: AttemptPermits | None = None  # from its first limit on
        self._waits: dict[str, int] = {}  # how many there were of each signal
        self.unawaited: dict[Any, str] = {}  # the coroutines of commands that may not have begun: handle_command.py

    # --- a step with a function: see step_runs.py

    def open_step(self, name: str, call: StepFunction) -> OpenStep:
        step = self._open(_checked(name), fingerprint(call.arguments))
        if call.terms is not None and self.permits is None:
            self.permits = AttemptPermits(self.order)
        return step

    def is_ready_for(self, step: OpenStep) -> bool:
        """Whether a step may have an effect without waiting for anything."""
        order = self.order
        is_plain = step.is_alone and not (order.is_replaying() or order.ending or self.history.unsaved)
        return is_plain and self.attempt.has_place and not order.may_be_stale()

    def begin_try(self, step: OpenStep, retry: int) -> RunningStep:
        attempt, details = self.attempt, self.order.details
        attempt.check()
        self.order.working.add(step)
        repeat = details[REPEATS].get(encode_name(step.name), 0) if REPEATS in details else 0
        return RunningStep(attempt.key, attempt.id, step.name, retry, repeat)

    # --- sleeps and waits

    async def sleep(self, name: str, delay_s: float) -> None:
        await run_rest(self.order, self._open(_checked(name), SLEEP), "sleep", delay_s)

    async def wait(self, signal: str, timeout_s: float | None) -> Any:
        count = self._waits.get(signal, 0)
        if wait_name(signal, count) in self.order.open:
            raise UsageError(f"another task of this job waits for the signal {signal!r} already")
        step = self._open(wait_name(signal, count + 1), WAIT)
        self._waits[signal], step.status = count + 1, "suspended"
        await run_rest(self.order, step, "wait", timeout_s)
        if (taken := self.attempt.signals.pop(step.name, None)) is None:
            if step.is_reopened:  # a wait that was cancelled takes no signal any more, but the next one does
                return await self.wait(signal, timeout_s)
            raise raised_by(step.name, TimeoutError(f"the signal {signal!r} has not come in time"))
        try:
            value = decode(taken.value)
        except DecodeError as error:
            await self.hold(f"the value of its signal {signal!r} cannot be read: {error}")
        self.attempt.received[step.name] = None
        if (tracer := tracing.tracer) is not None and not step.is_replayed:
            tracer.receive(tracing.Destination("signal", self.attempt.key, signal), taken.trace)
        return value

    async def hold(self, problem: str) -> NoReturn:
        await self.order.hold(problem)

    @contextmanager
    def waiting(self) -> Generator[None]:
        """Surrounds a wait for another job, which may need this one's place."""
        step, order = self.order.running_step(), self.order
        order.working.discard(step)
        if not order.working:
            self.attempt.give_up_place()
        if order.ending is not None:
            order.poke()
        try:
            yield
        finally:
            if step is not None and step.name in order.open:
                order.working.add(step)

    # --- failures

    def name_of_failure(self, job_id: str) -> str:
        """Return the name of the step that saves the next failure of an awaited job."""
        names = (f"failure {number} of the job {job_id}" for number in itertools.count(1))
        return next(name for name in names if name not in self.order.names)

    def failed_steps(self, error: BaseException | None) -> list[str]:
        """Return the steps whose exceptions have led to this one: the nearest of each chain."""
        seen = set()
        while error is not None and id(error) not in seen:
            if (name := vars(error).get(ORIGIN)) in self.order.names:
                return [name]
            if isinstance(error, BaseExceptionGroup):
                return [name for each in error.exceptions for name in self.failed_steps(each)]
            seen.add(id(error))
            error = error.__cause__ or error.__context__
        return []

    def reaction_to(self, error: BaseException | None) -> str:
        """Return the first step in an ``except`` or ``finally`` for this error or a cause, if no step has raised it."""
        seen, name = set(), ""
        while error is not None and id(error) not in seen:
            if not self.failed_steps(error):
                name = vars(error).get(REACTION, name)
            seen.add(id(error))
            error = error.__cause__ or error.__context__
        return name

    def _open(self, name: str, asked: int) -> OpenStep:
        self.attempt.check()
        history, names = self.history, self.order.names
        if (outer := STEP.get()) is not None and outer.is_running:
            raise UsageError(f"the step {name!r} is inside the step {outer.name!r}: make only one of them a step")
        if name in names:
            raise UsageError(f'this job has used the name {name!r} already: in a loop write f"{name} {{index}}"')
        if name not in history.steps:
            if len(names) + len(history.steps) >= STEPS_MAX:
                raise UsageError(f"a job has at most {STEPS_MAX} steps, and {name!r} did not run: start a new job")
            if history.size_bytes >= STEPS_BYTES_MAX:
                raise UsageError(f"the steps of a job store at most {STEPS_BYTES_MAX} bytes, and {name!r} did not run")
        if (handled := exception()) is not None:
            vars(handled).setdefault(REACTION, name)
        return self.order.add(name, asked, history.steps.pop(name, None))


def _checked(name: str) -> str:
    if not isinstance(name, str) or not 0 < len(name) <= NAME_LENGTH_MAX:
        raise ConfigError(f"a step begins with its name, of 1 to {NAME_LENGTH_MAX} characters, not {name!r:.80}")
    return name


def raised_by(step: str, error: Exception) -> Exception:
    """Mark an exception for ``failed_steps``."""
    vars(error)[ORIGIN] = step
    return error
