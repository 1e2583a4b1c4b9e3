"""``on_commit`` and ``enqueue`` on one node: what is sent, what is refused at the send, and when it is handled."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import zmqcluster as zc
from zmqcluster.stores.memory import MemoryStore

SCRIPTS: list[Callable[[], Any]] = []


class Purse(zc.GenServer, durable="test purses"):
    entries: tuple[Any, ...] = ()

    @zc.call
    def put(self, entry: Any, *, times: int = 1) -> None:
        self.entries += (entry,) * times

    @zc.cast
    def note(self, entry: Any) -> None:
        self.entries += (entry,)

    @zc.call
    def read(self) -> tuple[Any, ...]:
        return self.entries

    @zc.call(raises=(zc.UsageError, zc.ConfigError, zc.EncodeError, zc.InboxFull))
    async def perform(self) -> None:
        if asyncio.iscoroutine(result := SCRIPTS.pop()()):
            await result


purses = zc.Workers(Purse)


async def start(node: zc.Node, store: Any = None) -> Any:
    node.store = store or MemoryStore(delay_s=0.001)
    await zc.Supervisor.start_link([purses])
    await asyncio.sleep(0.5)  # the first scan is over, and the next one is 4.5 s away
    return node.store


async def in_handler(script: Callable[[], Any]) -> None:
    SCRIPTS.append(script)
    await purses["a"].perform()


async def test_letters_reach_a_sleeping_worker_and_their_sender_without_a_scan(node: zc.Node) -> None:
    def send() -> None:
        purses["b"].put.on_commit(1, times=2)
        purses["b"].note.on_commit(2)
        purses["a"].note.on_commit("self")

    store = await start(node)
    await in_handler(send)
    await purses["c"].note.enqueue(3)
    await asyncio.sleep(0.1)
    assert store.mail_table.letters() == []
    assert [await purses[key].read() for key in "abc"] == [("self",), (1, 1, 2), (3,)]
