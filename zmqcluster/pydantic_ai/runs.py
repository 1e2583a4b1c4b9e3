"""Agent runs of one attempt, and the names of their steps. These names are stored: a change repeats finished steps.

    support 1                                   the first run of the agent "support" begins; its prompts are compared
    support 1: request 1
    support 1: tool refund 1 call_a8            with the number of the request, and the model's id of the call
    support 1: request 2
    support 1: request 2 #2                     the same again, as for a fallback model

A resumed run finds its number by its prompts, because concurrent runs may begin in another order. A name has neither
the model nor the toolset, which a deploy may change, nor the ``run_id``, which may be random.
"""

import re
from collections.abc import Iterator
from hashlib import blake2b
from itertools import count, takewhile
from typing import Any
from uuid import NAMESPACE_OID, uuid5
from weakref import WeakKeyDictionary

from pydantic_ai import RunContext, UserPromptPart

from zmqcluster.core import encode
from zmqcluster.durable.jobs.api import current_steps, step
from zmqcluster.durable.jobs.attempt import Attempt
from zmqcluster.durable.jobs.fingerprints import fingerprint
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.errors import UsageError
from zmqcluster.pydantic_ai.idle_runs import IdleRuns

SHOWN_LENGTH_MAX = 150  # leaves room for a hash and a number within NAME_LENGTH_MAX
NESTED = (
    "the agent {!r} did not run: its requests are steps, and cannot be inside the step {!r}. Await it directly in the "
    "job, or in a tool that is declared with durable=False"
)
RENAMED = (
    "it begins a run of the agent {0!r}, and has not resumed that of {1!r}. If you have renamed the agent, pass "
    "JobDurability(name={1!r}). After accept(), {0!r} runs from its beginning"
)
PAID_STEP = re.compile(r"((.+?) [0-9]+): (?:request|tool) .+")


class Runs:
    """``active`` has the agent and the ``run_id`` of those that have not ended."""

    def __init__(self, process: object) -> None:
        self.active: set[tuple[str, str | None]] = set()
        self.idle = IdleRuns(process)
        self._names: dict[tuple[str, str | None], str] = {}
        self._numbers = count(1)

    def new_id(self) -> str:
        attempt = current_steps().attempt
        return str(uuid5(NAMESPACE_OID, ascii((*attempt.key, attempt.id, next(self._numbers)))))

    async def name_of(self, agent: str, context: RunContext[Any]) -> str:
        """Return the name of a run. The first call saves its beginning, and holds the job if its prompts differ."""
        if (outer := STEP.get()) is not None and outer.is_running:
            raise UsageError(NESTED.format(agent, outer.name))
        if (name := self._names.get((agent, context.run_id))) is None:
            prompts = _prompts(context)
            deps = fingerprint((getattr(context.deps, "__dict__", context.deps),))  # by field: one may be a client

            async def begin(_: object) -> int:
                await _hold_if_renamed(agent)
                return deps

            name = self._names[agent, context.run_id] = _find_run(agent, fingerprint((prompts,)), encode(deps))
            await step(name, begin, prompts)
        return name


RUNS: WeakKeyDictionary[Attempt, Runs] = WeakKeyDictionary()


def current_runs() -> Runs:
    steps = current_steps()
    if (runs := RUNS.get(steps.attempt)) is None:
        runs = RUNS[steps.attempt] = Runs(steps.open.process)
        steps.waits.inspect_with(runs.idle.waits_of)
    return runs


def unused_name(text: str) -> str:
    """Return a name for a step that begins before the next ``await``."""
    name, used = _shortened(text), current_steps().open.names
    return next(_unused(f"{name} #", 2)) if name in used else name


def _unused(prefix: str, first: int) -> Iterator[str]:
    used = current_steps().open.names
    return (name for number in count(first) if (name := f"{prefix}{number}") not in used)


def _shortened(text: str) -> str:
    """A model chooses the ids of its calls."""
    if len(text) <= SHOWN_LENGTH_MAX and text.isprintable():
        return text
    escaped = ascii(text)[1:-1]
    return f"{escaped[:SHOWN_LENGTH_MAX]} {blake2b(escaped.encode(), digest_size=8).hexdigest()}"


def _find_run(agent: str, prompts: int, deps: bytes) -> str:
    """Return the saved run that fits best, or a new name. ``deps`` only break a tie: they may hold a rotated key."""
    saved, prefix = current_steps().history.steps, f"{_shortened(agent)} "
    return min(
        takewhile(saved.__contains__, _unused(prefix, 1)),
        key=lambda name: (saved[name].fingerprint != prompts, saved[name].value != deps),
        default=next(_unused(prefix, 1)),
    )


async def _hold_if_renamed(agent: str) -> None:
    """Under a new name it would repeat its tools. It cannot take the saved steps, which may be another agent's."""
    steps = current_steps()
    saved, accepted = steps.history.steps, steps.accepted_number
    for run, former in (found.groups() for name in saved if (found := PAID_STEP.fullmatch(name))):
        if run in saved and saved[run].number > accepted:
            await steps.hold(RENAMED.format(agent, former))


def _prompts(context: RunContext[Any]) -> list[object]:
    """Return the user's texts and the identifiers of their files, also those in the history."""
    earlier = [part.content for each in context.messages for part in each.parts if isinstance(part, UserPromptPart)]
    return [
        item if isinstance(item, str) else getattr(item, "identifier", getattr(item, "content", None))
        for prompt in (*earlier, context.prompt or ())
        for item in ([prompt] if isinstance(prompt, str) else prompt)
    ]
