"""StepOperation: an operation of Pydantic AI, such as a model request or a tool call, as a step.

Only its result is stored, and what it has changed in the ``deps``. Its parameters, which include the model's settings
and the rest of the ``deps``, stay in memory.
"""

from collections.abc import Mapping
from typing import Any

from pydantic import ValidationError
from pydantic_ai import RetryPromptPart, RunContext, ToolReturnPart
from pydantic_ai import durable_exec as durable
from pydantic_ai.exceptions import FallbackExceptionGroup, ModelHTTPError

from zmqcluster.durable.jobs.api import current_job, current_steps, step
from zmqcluster.durable.jobs.attempt import HasTerms
from zmqcluster.durable.jobs.changed_arguments import Closure
from zmqcluster.errors import ConfigError
from zmqcluster.pydantic_ai.idle_runs import RUN
from zmqcluster.pydantic_ai.runs import current_runs, unused_name

Operation = durable.DurableOperation[Any, Any, Any]
Options = Mapping[str, Any]  # keywords of ``zc.step``

TRANSIENT_STATUSES = (408, 409, 429)  # and all from 500 on
METADATA_KEY = "zmqcluster"
KEYWORDS = ("retries", "retry_on", "backoff", "timeout_s", "limit")
BAD_METADATA = "the tool {!r} did not run: its metadata[{!r}] is a dict with some of {}, not {!r:.80}"
NAMER = durable.JournalOperationNamer("")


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
