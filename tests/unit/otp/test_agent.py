"""Agent: accepted functions, its value, restarts."""

import asyncio
from typing import Any

import pytest

from tests.support.running import run
from zmqcluster.errors import ConfigError, NoProcessError, ServerExited, StartFailed
from zmqcluster.exits import BadReturn
from zmqcluster.native.brief_text import outline
from zmqcluster.otp.agent import Agent
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit, is_alive


async def async_function(value: int) -> int:
    return value


@pytest.mark.parametrize("wrong", [7, None, async_function, "len"])
def test_agent_accepts_plain_functions_only(wrong: Any) -> None:
    async def main() -> None:
        agent = await Agent[int].start(lambda: 1)
        for ask in (agent.get, agent.update, agent.get_and_update):
            with pytest.raises(ConfigError, match="an agent runs plain functions"):
                await ask(wrong)
        with pytest.raises(ConfigError):
            agent.cast(wrong)
        assert await agent.get(lambda value: value) == 1
        with pytest.raises(StartFailed):
            await Agent.start(wrong)

    run(main)


def test_agent_start_passes_arguments_to_the_function() -> None:
    async def main() -> None:
        agent = await Agent[dict[str, int]].start(dict, [("a", 1)])
        assert await agent.get(lambda value: value["a"]) == 1

    run(main)


@pytest.mark.parametrize("returned", [1, "ab", (1, 2, 3)])
def test_get_and_update_without_a_pair_ends_the_agent(returned: Any) -> None:
    async def main() -> None:
        agent = await Agent[int].start(lambda: 1)
        with pytest.raises(ServerExited) as ended:
            await agent.get_and_update(lambda value: returned)
        assert ended.value.reason == BadReturn("get_and_update", outline(returned))
        assert not is_alive(agent.pid)

    run(main)


def test_plain_function_that_returns_a_coroutine_is_refused() -> None:
    """A coroutine as the value of the agent could be awaited only once."""

    async def main() -> None:
        agent = await Agent[Any].start(lambda: 1)
        for ask in (agent.get, agent.update, agent.get_and_update):
            with pytest.raises(ConfigError, match="is async: write a GenServer"):
                await ask(lambda value: async_function(value))  # type: ignore[operator]
        assert await agent.get(lambda value: value) == 1
        with pytest.raises(StartFailed, match="is async: write a GenServer"):
            await Agent.start(lambda: async_function(1))

    run(main)


def test_agent_restarted_by_a_supervisor_has_its_first_value() -> None:
    async def main() -> None:
        tree = await Supervisor.start_link([(Agent, lambda: 5)])
        for _ in range(2):
            (row,) = await tree.which_children()
            assert row.pid is not None
            agent = Agent[int].at(row.pid)
            assert await agent.get(lambda value: value) == 5
            await agent.update(lambda value: value + 1)
            exit(row.pid, "crash")
            await asyncio.sleep(0.01)

    run(main)


def test_agent_that_has_ended_raises_no_process_error() -> None:
    async def main() -> None:
        agent = await Agent[int].start(lambda: 1)
        exit(agent.pid, "gone")
        with pytest.raises(NoProcessError):
            await agent.get(lambda value: value)
        agent.cast(lambda value: value)  # no error

    run(main)


def test_agent_takes_functions_with_copy_messages() -> None:
    async def main() -> None:
        agent = await Agent[list[int]].start(list)
        await agent.update(lambda value: [*value, 1])
        agent.cast(lambda value: [*value, 2])
        assert await agent.get(sum) == 3

    run(main, copy_messages=True)
