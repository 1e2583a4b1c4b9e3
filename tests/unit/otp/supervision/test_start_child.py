"""Start of a child without waiting for its init."""

from collections.abc import Coroutine
from inspect import CORO_CLOSED, getcoroutinestate
from typing import Any

import zmqcluster as zc
from zmqcluster.otp.supervision.child_processes import NotStarted, start_child_nowait


class Late(zc.GenServer):
    def init(self, coroutine: Coroutine[Any, Any, None]) -> Coroutine[Any, Any, None]:
        return coroutine


async def test_child_is_killed_before_its_first_turn_then_python_does_not_warn_of_its_init(node: zc.Node) -> None:
    async def init() -> None:
        raise AssertionError("it has not had a turn")

    zc.trap_exits(True)
    coroutine = init()
    pid, _ = start_child_nowait(Late, (coroutine,))
    zc.exit(pid, zc.Kill())

    assert await zc.receive(NotStarted) == NotStarted(pid, zc.Killed())
    assert getcoroutinestate(coroutine) == CORO_CLOSED
