"""JobDurability: the capability, on Pydantic AI's interface for durable execution engines."""

from collections.abc import Awaitable, Callable, Generator, Mapping
from concurrent.futures import Executor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from datetime import timedelta
from typing import Any

from pydantic import JsonValue
from pydantic_ai import Agent, AgentRunResult, RunContext, UserError
from pydantic_ai import durable_exec as durable
from pydantic_ai.agent import EventStreamHandler
from pydantic_ai.capabilities import WrapRunHandler
from pydantic_ai.durable_exec import ExternalEventError, ExternalEventWaiter
from pydantic_ai.models import Model
from pydantic_ai.tools import AgentDepsT
from pydantic_core import to_jsonable_python

from zmqcluster.core import THREAD_POOL, current_scheduler
from zmqcluster.durable.jobs.api import check_tries, sleep, step, step_key, wait
from zmqcluster.durable.jobs.attempt import HasTerms, PermitTerms, terms_of
from zmqcluster.durable.jobs.steps import STEPS
from zmqcluster.errors import UsageError
from zmqcluster.pydantic_ai.idle_runs import RUN
from zmqcluster.pydantic_ai.steps import StepBackend, current_runs, unused_name
from zmqcluster.runtime.backoff import Backoff

SCOPE: ContextVar[str] = ContextVar("zmqcluster.pydantic_ai.scope")  # the run, and the tool call within it


class SignalWaiter(ExternalEventWaiter):
    """An external event of Pydantic AI, such as an approval, as a signal. Its token is the signal's name.

    Each wait has a token of its own, so a duplicate of one approval never answers another.
    """

    async def wait(
        self, name: str, *, ask: Callable[[str], Awaitable[JsonValue]], timeout: timedelta | None
    ) -> JsonValue:
        async def send_token() -> tuple[str, JsonValue]:
            return step_key(), await ask(step_key())

        token, answer = await step(unused_name(f"{SCOPE.get()}: ask {name}"), send_token)
        if answer is None:
            try:
                with current_runs().idle.only_task_of(RUN.get()):
                    value = await wait(token, timeout_s=None if timeout is None else timeout.total_seconds())
            except TimeoutError as error:
                raise ExternalEventError(f"No answer has arrived within {timeout}.") from error
            answer = to_jsonable_python(value, by_alias=True)
        return answer


class JobDurability(durable.BaseDurabilityCapability[AgentDepsT]):
    """A Pydantic AI capability that makes an agent durable inside a job. Each model request and tool call becomes a
    step, so it is not repeated after a crash once it has finished.

    Outside a job, the agent runs as it would without this capability. Requires the extra ``zmqcluster[pydantic-ai]``.

    Example::

        agent = Agent(model, name="support", capabilities=[JobDurability(retries=3)])

    Args:
        limit: The limit for each model request, as for ``zc.step``, or a function that gets the ``RunContext`` and
            returns that limit. By default there is no limit.
        retries: Number of further attempts after a model request has failed. Defaults to 0. An error that would recur,
            such as status 401, is not retried.
        backoff: A function that returns the delay before a retry, as for ``zc.step``. By default a retry waits as long
            as the provider asks for, up to an hour.
        timeout_s: Time limit for each attempt of a model request, in seconds. The default, None, means no limit.
        event_stream_handler: Receives the model's events as they arrive. The events of a finished step are not
            replayed.
        models: Further model instances, which a run can choose by their keys.
        name: The prefix of the steps' names. Defaults to the agent's name.
    """

    engine_spec = durable.DurabilityEngineSpec(
        engine_name="zmqcluster",
        durable_unit_noun="step",
        durable_container_noun="job",
        codec=durable.JSON_CODEC,
        serialization_failure=lambda error: UserError(f"the step has run, and its result cannot be stored: {error}"),
        toolset_lifecycles={"function": "enter-always", "mcp": "enter-in-durable-unit", "dynamic": "enter-never"},
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
    )

    def __init__(
        self,
        *,
        limit: HasTerms | PermitTerms | Callable[[RunContext[AgentDepsT]], HasTerms | PermitTerms | None] | None = None,
        retries: int = 0,
        backoff: Backoff | None = None,
        timeout_s: float | None = None,
        event_stream_handler: EventStreamHandler[AgentDepsT] | None = None,
        models: Mapping[str, Model] | None = None,
        name: str | None = None,
    ) -> None:
        super().__init__(models=models, event_stream_handler=event_stream_handler, name=name)
        check_tries(retries, timeout_s, backoff)
        if limit is not None and not callable(limit):
            limit = terms_of(limit)
        self._options = {"limit": limit, "retries": retries, "backoff": backoff, "timeout_s": timeout_s}

    @property
    def in_durable_context(self) -> bool:
        return STEPS.get() is not None

    def get_durable_operation_backend(self) -> StepBackend:
        return StepBackend(self.name, self._options)

    def get_default_run_id(self) -> str | None:
        return current_runs().new_id() if self.in_durable_context else None

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return durable.conversation_id_from_run_id(run_id) if self.in_durable_context else None

    def external_event_waiter(self) -> SignalWaiter:
        return SignalWaiter()

    async def durable_sleep(self, seconds: float) -> None:
        await sleep(unused_name(f"{SCOPE.get()}: pause"), seconds)

    async def wrap_run(self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        if not self.in_durable_context:
            return await handler()
        runs, key = current_runs(), (self.name, ctx.run_id)
        if key in runs.active:
            raise UsageError(f"the agent {self.name!r} did not run: another of its runs has the id {ctx.run_id!r}")
        runs.active.add(key)
        try:
            with _scope(await runs.name_of(self.name, ctx), ctx), durable.replay_scope(), _threads_of_node():
                return await super().wrap_run(ctx, handler=handler)
        finally:
            runs.active.remove(key)

    async def wrap_tool_execute(self, ctx: RunContext[AgentDepsT], **keywords: Any) -> Any:
        if not self.in_durable_context:
            return await super().wrap_tool_execute(ctx, **keywords)
        calls = next((each.tool_calls for each in reversed(ctx.messages) if each.kind == "response"), [])
        with (
            current_runs().idle.only_task_of(RUN.get() if len(calls) == 1 else None),
            _scope(f"{SCOPE.get('')} {ctx.tool_call_id}", None),
        ):
            return await super().wrap_tool_execute(ctx, **keywords)


def _threads_of_node() -> AbstractContextManager[None]:
    """A plain ``def`` runs where that of any step does. A virtual loop ignores the executor, and calls it at once."""
    scheduler = current_scheduler()
    pool = Executor() if getattr(scheduler.loop, "is_virtual", False) else scheduler.node_local.get(THREAD_POOL)
    return nullcontext() if pool is None else Agent.using_thread_executor(pool)


@contextmanager
def _scope(name: str, run: RunContext[Any] | None) -> Generator[None]:
    token, run_token = SCOPE.set(name), RUN.set(run)
    try:
        yield
    finally:
        SCOPE.reset(token)
        RUN.reset(run_token)
