"""Agent: a process that keeps one value, and runs the functions that clients send to it.

    totals = await Agent[dict[str, int]].start_link(dict)
    await totals.update(lambda value: value | {"DON-7": 1000})
    amount = await totals.get(lambda value: value["DON-7"])

The functions run inside the agent one at a time, with the value as their argument. An exception in one crashes the
agent, and its caller gets ServerExited. Functions cannot be sent to another node, so an agent serves its own node only.
Source: Elixir Agent.
"""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from zmqcluster.core import DEFAULT_TIMEOUT_S, Call, LocalMessage, current_scheduler, message
from zmqcluster.errors import ConfigError, Refusal
from zmqcluster.exits import BadReturn
from zmqcluster.native.brief_text import outline
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.runtime.process import exit

V = TypeVar("V")
R = TypeVar("R")


@message(tag="agent.work")  # sending it to another node raises EncodeError, which names the function
@dataclass(frozen=True, slots=True)
class RunFunction(LocalMessage):
    """A request to run ``function(agent)`` in the agent."""

    function: Callable[[Agent[Any]], Any]


class Agent(SystemServer, Generic[V]):
    """A server whose state is a single value, which callers read and update by passing functions.

    The functions must be plain, not async. They run inside the agent, one at a time. The methods raise the same errors
    as ``zc.call``.

    Example::

        counter = await zc.Agent.start(lambda: 0)
        await counter.update(lambda count: count + 1)
        assert await counter.get(lambda count: count) == 1
    """

    _sheds_load = True  # it runs the user's functions

    def init(self, function: Callable[..., V], *arguments: Any) -> None:
        """Compute the agent's initial value. ``Agent.start`` passes its arguments to this method.

        Args:
            function: Returns the initial value.
            *arguments: The arguments for the function.
        """
        _check_function(function)
        self._value: V = _call_plain(function, *arguments)

    async def get(self, function: Callable[[V], R], *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> R:
        """Call a function with the agent's value, and return the function's result.

        Args:
            function: Gets the value, and must not change it.
            timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
        """
        result: R = await self._run_in_agent(function, lambda agent: _call_plain(function, agent._value), timeout_s)
        return result

    async def update(self, function: Callable[[V], V], *, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> None:
        """Replace the agent's value, and wait until that is done.

        Args:
            function: Gets the current value, and returns the new one.
            timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
        """

        def work(agent: Agent[V]) -> None:
            agent._value = _call_plain(function, agent._value)

        await self._run_in_agent(function, work, timeout_s)

    async def get_and_update(
        self, function: Callable[[V], tuple[R, V]], *, timeout_s: float | None = DEFAULT_TIMEOUT_S
    ) -> R:
        """Replace the agent's value and return a result, in one atomic step.

        Args:
            function: Gets the current value, and returns a pair: the result for the caller, and the new value.
            timeout_s: Maximum time to wait for the reply, in seconds. Defaults to 5. None means no limit.
        """

        def work(agent: Agent[V]) -> R:
            pair = _call_plain(function, agent._value)
            if not isinstance(pair, tuple) or len(pair) != 2:
                exit(BadReturn("get_and_update", outline(pair)))
            result: R = pair[0]
            agent._value = pair[1]
            return result

        result: R = await self._run_in_agent(function, work, timeout_s)
        return result

    def cast(self, function: Callable[[V], V]) -> None:
        """Replace the agent's value without waiting. Errors are not reported to the caller.

        Args:
            function: Gets the current value, and returns the new one.
        """

        def work(agent: Agent[V]) -> None:
            agent._value = _call_plain(function, agent._value)

        _check_function(function)
        current_scheduler().cast(self.dest, RunFunction(work))

    async def _run_in_agent(
        self, function: Callable[..., Any], work: Callable[[Agent[V]], Any], timeout_s: float | None
    ) -> Any:
        _check_function(function)
        return await current_scheduler().call(self.dest, RunFunction(work), timeout_s)

    def handle_call(self, request: Any, caller: Call) -> Any:
        """Run the function that a client sent."""
        return request.function(self) if isinstance(request, RunFunction) else super().handle_call(request, caller)

    def handle_cast(self, request: Any) -> None:
        if isinstance(request, RunFunction):
            request.function(self)
        else:
            super().handle_cast(request)


def _check_function(function: object) -> None:
    if not callable(function) or inspect.iscoroutinefunction(function):
        raise ConfigError(f"an agent runs plain functions, not {function!r}: for async work write a GenServer")


def _call_plain(function: Callable[..., Any], *arguments: Any) -> Any:
    """Return ``function(*arguments)``. Refuse a coroutine, which ``lambda value: fetch(value)`` may return."""
    result = function(*arguments)
    if inspect.iscoroutine(result):
        result.close()
        raise Refusal(ConfigError(f"an agent runs plain functions, and {function!r} is async: write a GenServer"))
    return result
