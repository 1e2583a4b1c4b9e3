"""StepBackend: gives each operation of an agent the options of its step."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic_ai.durable_exec import DurableOperationBackend, ModelCompactMessagesId, ModelRequestId, ToolsetCallToolId

from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable.jobs.functions import current_job
from zmqcluster.pydantic_ai.operation import Operation, Options, StepOperation

__all__ = ["StepBackend"]

METADATA_KEY = "zmqcluster"
KEYWORDS = ("retries", "retry_on", "timeout_s", "limit")
BAD_METADATA = "the tool {!r} did not run: its metadata[{!r}] is a dict with some of {}, not {!r:.80}"


class StepBackend(DurableOperationBackend[Options]):
    """``options`` are those of model requests."""

    def __init__(self, agent: str, options: Options) -> None:
        self._agent, self._options = agent, options

    def bind(self, operation: Operation) -> StepOperation:
        options = self._options if operation.config_role == "model" else {}
        is_paid = isinstance(operation.operation_id, ModelRequestId | ModelCompactMessagesId)
        return StepOperation(self._agent, operation, options if is_paid else {**options, "limit": None})

    def config_for_tool(self, operation: Operation, *, tool: Any, tool_name: str) -> Options:
        if tool is None or not isinstance(operation.operation_id, ToolsetCallToolId):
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
