"""A durable server with a Log and a Table, whose handlers run the functions that a test gives them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, ClassVar

import zmqcluster as zc
from zmqcluster.otp.server.callbacks import maybe_await
from zmqcluster.stores.memory import MemoryStore

Script = Callable[["Chat"], Any]


@dataclass
class Note:
    text: str


class Chat(zc.GenServer, durable="test scripted rows"):
    count: int = 0
    turns: zc.Log[Any]
    notes: zc.Table[str, Note | int]
    pairs: zc.Table[tuple[str, int], int]

    script: ClassVar[Script]

    async def init(self, script: Script | None = None) -> None:
        self._last: Script | None = None
        if script is not None:
            await maybe_await(script(self))

    @zc.call(raises=KeyError)
    async def run(self) -> Any:
        return await Chat.script(self)

    @zc.call(read_only=True)
    async def read(self) -> Any:
        return await Chat.script(self)

    async def handle_info(self, message: zc.Alarm) -> None:
        await Chat.script(self)

    def terminate(self, reason: object) -> None:
        if self._last is not None:
            self._last(self)


def use(script: Script) -> None:
    """Have the next handlers run ``script``, which may be async."""

    async def run_script(server: Chat) -> Any:
        result = script(server)
        return await result if hasattr(result, "send") else result

    Chat.script = run_script


async def run(chat: Chat, script: Script) -> Any:
    use(script)
    return await chat.run()


@asynccontextmanager
async def running(script: Script | None = None) -> AsyncIterator[Chat]:
    chat = await Chat.start(script, name="ada")
    try:
        yield chat
    finally:
        with suppress(zc.NoProcessError):
            await zc.stop(chat)


async def contents() -> tuple[int, list[Any], dict[str, Any]]:
    """Return the count, the turns and the notes that a new instance finds."""

    async def read(self: Chat) -> tuple[int, list[Any], dict[str, Any]]:
        return self.count, await self.turns.slice(), {key: value async for key, value in self.notes.items()}

    async with running() as chat:
        found: tuple[int, list[Any], dict[str, Any]] = await run(chat, read)
        return found


def row_count(store: MemoryStore) -> int:
    return sum(len(store.row_table.rows_of(key, life)) for key, life in store.row_table.lives())
