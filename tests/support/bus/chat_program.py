"""A node and a client with PubSub and Presence, for this release and the last one.

    python -m tests.support.bus.chat_program node NAME PEER...
    python -m tests.support.bus.chat_program client USER NODE...

The client answers each line of its input, the name of a request, with a line of JSON.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from typing import Any

import zmqcluster as zc


class Echo(zc.GenServer, durable="chat-echoes"):
    noted: str = ""

    @zc.cast
    def note(self, text: str) -> None:
        self.noted = text

    @zc.call
    def read(self) -> str:
        return self.noted

    @zc.stream
    async def count(self, stop: int) -> AsyncIterator[int]:
        for number in range(stop):
            yield number


class User(zc.GenServer):
    def init(self, user: str) -> None:
        news.subscribe("room")
        presence.track("room", user)

    def handle_info(self, message: str) -> None:
        heard.append(message)


echoes, news, presence = zc.Workers(Echo), zc.PubSub("chat news"), zc.Presence("chat presence")
heard: list[str] = []


async def answer(request: str, text: str = "") -> Any:
    if request == "use":
        echoes[text].note(text)
        return [await echoes[text].read.within(30)(), len([each async for each in echoes[text].count(300)])]
    if request == "say":
        return news.broadcast("room", text)
    room = sorted(presence.list("room"))
    return {"name": zc.node().name, "peers": sorted(zc.nodes()), "room": room, "heard": sorted(heard)}[request]


async def client(user: str, nodes: list[str]) -> None:
    async with zc.client(echoes, news, presence, topologies=[zc.Static(nodes)]):
        await User.start(user)
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await answer(*line.split())), flush=True)


class Tree(zc.Supervisor):
    children = (news, presence, echoes)


if __name__ == "__main__":
    role, name, *peers = sys.argv[1:]
    if role == "node":
        zc.run(Tree, name=name, store="state.db", topologies=[zc.Static(peers)])
    else:
        asyncio.run(client(name, peers))
