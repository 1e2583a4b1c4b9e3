"""The base class of the worker in each row, with the methods that events call."""

from __future__ import annotations

import asyncio
from typing import Any, ClassVar

import zmqcluster as zc


def define_owner(kind: str, idle_s: float | None) -> Any:
    class Owner(zc.GenServer):
        sleep_after_s: ClassVar = idle_s
        starts: ClassVar[list[str]] = []  # the key of each instance
        touches: int = 0
        key = ""

        def init(self) -> Any:
            self.key = zc.own_key()
            self.starts.append(self.key)
            return super().init()

        @zc.call
        def touch(self) -> None:
            """Commit a change, which makes any other instance stale."""
            self.touches += 1

        @zc.call
        async def be_busy(self, seconds: float) -> None:
            await asyncio.sleep(seconds)

        @zc.call
        def end_instance(self) -> zc.Stop:
            return zc.Stop(reply=None)

        @zc.call
        async def forget_itself(self) -> bool:
            return await zc.forget(kind, self.key)

    return Owner
