"""SignalWaiter: an external event of Pydantic AI, such as an approval, as a signal. Its token is the signal's name."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from datetime import timedelta

from pydantic import JsonValue
from pydantic_ai.durable_exec import ExternalEventError, ExternalEventWaiter
from pydantic_core import to_jsonable_python

from zmqcluster.durable.jobs.api import step, step_key, wait
from zmqcluster.pydantic_ai.idle_runs import RUN
from zmqcluster.pydantic_ai.runs import current_runs, unused_name

__all__ = ["SCOPE", "SignalWaiter"]

SCOPE: ContextVar[str] = ContextVar("zmqcluster.pydantic_ai.scope")  # the run, and the tool call within it


class SignalWaiter(ExternalEventWaiter):
    """Each wait has a token of its own, so a duplicate of one approval never answers another."""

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
