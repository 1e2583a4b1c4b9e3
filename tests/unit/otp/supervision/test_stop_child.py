"""Stop of a child."""

import asyncio
import cProfile
import pstats

import pytest

import zmqcluster as zc
from tests.support.running import arriving, run
from zmqcluster.otp.supervision.child_processes import stop_child


class Worker(zc.GenServer):
    """A server without methods."""


def test_stop_child_of_a_dead_process_returns_no_process() -> None:
    async def main() -> None:
        worker = await Worker.start()
        await zc.stop(worker)
        assert await stop_child(worker.pid, 5) == zc.NoProcess()

    run(main)


def test_stop_child_leaves_no_exit_message() -> None:
    async def main() -> None:
        zc.trap_exits(True)
        worker = await Worker.start_link()
        assert await stop_child(worker.pid, 5) == zc.Shutdown()
        assert await arriving() == []

    run(main)


@pytest.mark.parametrize("is_dynamic", [False, True])
def test_terminate_child_when_many_requests_wait_then_each_costs_as_much_as_with_few(is_dynamic: bool) -> None:
    async def calls_for_each(count: int) -> float:
        specs = [zc.ChildSpec(str(number), zc.GenServer) for number in range(count)]
        if is_dynamic:
            supervisor = await zc.DynamicSupervisor.start_link()
            children = await supervisor.start_children(specs)
        else:
            supervisor, children = await zc.Supervisor.start_link(specs), [spec.id for spec in specs]
        with cProfile.Profile(builtins=False) as profile:
            await asyncio.gather(*[supervisor.terminate_child(child) for child in children])
        assert (await supervisor.count_children())["active"] == 0
        return pstats.Stats(profile).total_calls / count

    async def main() -> None:
        assert await calls_for_each(200) < 2 * await calls_for_each(5)

    run(main)
