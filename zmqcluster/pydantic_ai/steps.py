"""The steps of an agent's run. Each *operation* of Pydantic AI, such as a model request or a tool call, is one step.

Only an operation's result is stored, and what it has changed in the ``deps``. Its parameters, which include the model's
settings and the rest of the ``deps``, stay in memory.

The names of the steps are stored, so a change of their form would repeat finished steps:

    support 1                                   the first run of the agent "support" begins; its prompts are compared
    support 1: request 1
    support 1: tool refund 1 call_a8            with the number of the request, and the model's id of the call
    support 1: request 2
    support 1: request 2 #2                     the same again, as for a fallback model

A resumed run finds its number by its prompts, because concurrent runs may begin in another order. A name has neither
the model nor the toolset, which a deploy may change, nor the ``run_id``, which may be random.
"""

import re
from collections.abc import Iterator, Mapping
from hashlib import blake2b
from itertools import count, takewhile
from typing import Any
from uuid import NAMESPACE_OID, uuid5
from weakref import WeakKeyDictionary

from pydantic import ValidationError
from pydantic_ai import RetryPromptPart, RunContext, ToolReturnPart, UserPromptPart
from pydantic_ai import durable_exec as durable
from pydantic_ai.exceptions import FallbackExceptionGroup, ModelHTTPError

from zmqcluster.core import encode
from zmqcluster.durable.jobs.api import current_job, current_steps, step
from zmqcluster.durable.jobs.attempt import Attempt, HasTerms
from zmqcluster.durable.jobs.changed_arguments import Closure
from zmqcluster.durable.jobs.fingerprints import fingerprint
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.pydantic_ai.idle_runs import RUN, IdleRuns

Operation = durable.DurableOperation[Any, Any, Any]
Options = Mapping[str, Any]  # keywords of ``zc.step``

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
TRANSIENT_STATUSES = (408, 409, 429)  # and all from 500 on
METADATA_KEY = "zmqcluster"
KEYWORDS = ("retries", "retry_on", "backoff", "timeout_s", "limit")
BAD_METADATA = "the tool {!r} did not run: its metadata[{!r}] is a dict with some of {}, not {!r:.80}"
NAMER = durable.JournalOperationNamer("")


# --- runs, and the names of their steps


class Runs:
    """The agent runs of one attempt. ``active`` has the agent and the ``run_id`` of each run that has not ended."""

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


# --- operations


class StepOperation:
    """``options`` apply unless a call has its own."""

    def __init__(self, agent: str, operation: Operation, options: Options) -> None:
        self.operation = operation
        self._agent, self._options = agent, options

    async def __call__(self, params: Any, *, config: Any = None) -> Any:
        context: RunContext[Any] = params.ctx if hasattr(params, "ctx") else params.run_context
        operation, has_run = self.operation, False

        async def perform() -> object:
            nonlocal has_run
            has_run = True
            with durable.durable_unit_scope():
                return operation.result_codec.dump(await operation.handler(params))

        options = _resolved(config or self._options, context)
        run = await current_runs().name_of(self._agent, context)
        if isinstance(params, durable.ModelRequestParams):
            await _hold_for_lost_results(run, params)
        name = _name(run, _title(operation.operation_id, params), context.run_step, context.tool_call_id)
        try:
            with current_runs().idle.only_task_of(RUN.get() if operation.config_role == "model" else None):
                saved = await step(name, Closure(perform, context.deps), **options)
        finally:
            durable.record_durable_unit(executed=has_run)
        try:
            return operation.result_codec.load(saved)
        except ValidationError as error:
            await current_steps().hold(f"the result of its step {name!r} cannot be read: {error.errors()[0]['msg']}")


class StepBackend(durable.DurableOperationBackend[Options]):
    """Gives each operation the options of its step. ``options`` are those of model requests."""

    def __init__(self, agent: str, options: Options) -> None:
        self._agent, self._options = agent, options

    def bind(self, operation: Operation) -> StepOperation:
        options = self._options if operation.config_role == "model" else {}
        is_paid = isinstance(operation.operation_id, durable.ModelRequestId | durable.ModelCompactMessagesId)
        return StepOperation(self._agent, operation, options if is_paid else {**options, "limit": None})

    def config_for_tool(self, operation: Operation, *, tool: Any, tool_name: str) -> Options:
        if tool is None or not isinstance(operation.operation_id, durable.ToolsetCallToolId):
            return {}
        options = (tool.tool_def.metadata or {}).get(METADATA_KEY, {})
        if not isinstance(options, Mapping) or options.keys() - KEYWORDS:
            raise ConfigError(BAD_METADATA.format(tool_name, METADATA_KEY, ", ".join(KEYWORDS), options))
        return options

    def registrations(self) -> tuple[()]:
        return ()

    def execution_attempt(self) -> int:
        job = current_job()
        return job.attempt + job.retry


def _resolved(options: Options, context: RunContext[Any]) -> Options:
    limit = options.get("limit")
    if callable(limit) and not isinstance(limit, HasTerms):
        limit = limit(context)
    return {"retry_on": _is_transient, **options, "limit": limit}


def _is_transient(error: Exception) -> bool:
    if isinstance(error, FallbackExceptionGroup):
        return any(map(_is_transient, error.exceptions))
    if isinstance(error, ModelHTTPError) and 400 <= error.status_code < 500:
        return error.status_code in TRANSIENT_STATUSES
    return not durable.is_non_retryable(error)


def _title(operation: durable.DurableOperationId, params: Any) -> str:
    match operation:
        case durable.ModelRequestId():
            return "request"
        case durable.ModelCompactMessagesId():
            return "compaction"
        case durable.ModelCountTokensId():
            return "token count"
        case durable.ToolsetCallToolId():
            return f"tool {params.name}"
        case durable.EventStreamHandlerId():
            return f"{params.event.event_kind} {getattr(params.event, 'tool_call_id', '')}".rstrip()
        case _:
            return NAMER.operation_name(operation).lstrip("_")


def _name(run: str, *parts: object) -> str:
    return unused_name(f"{run}: {' '.join(str(each) for each in parts if each)}")


async def _hold_for_lost_results(run: str, request: durable.ModelRequestParams) -> None:
    """A release may lack a tool whose call has finished. The model would be told that it failed, and try another."""
    for part in request.messages[-1].parts:
        if isinstance(part, RetryPromptPart | ToolReturnPart):
            name = _name(run, f"tool {part.tool_name}", request.run_context.run_step - 1, part.tool_call_id)
            if name in current_steps().history.steps:
                await step(name, str, "other arguments, which hold the job until they are accepted")
