"""A node that has just woken refuses requests for children: they may have been repeated elsewhere since."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.node_process import free_name
from tests.support.running import run_real
from zmqcluster.runtime.metrics import LoopLag

pytestmark = pytest.mark.cluster

workers = zc.ClusterSupervisor("woken")


class Worker(zc.GenServer):
    def init(self) -> None:
        pass


def test_requests_wait_until_the_node_has_turned_its_loop_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[bool] = []
    has_woken = True

    def was_blocked(*_: object) -> bool:
        asked.append(has_woken)
        return has_woken

    async def main() -> None:
        nonlocal has_woken
        await zc.Supervisor.start_link([workers])
        monkeypatch.setattr(LoopLag, "was_blocked", was_blocked)
        starting = asyncio.create_task(workers.ensure("aisha", Worker))
        while len(asked) < 2 and not starting.done():  # refused, and asked again
            await asyncio.sleep(0.001)
        assert not starting.done() and workers.count() == 0
        has_woken = False
        await starting
        assert workers.count() == 1

    run_real(main, name=free_name("a"), cookie=COOKIE)
