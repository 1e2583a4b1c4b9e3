"""A node or a client of the tests behind NAT. Each line of stdin names a method of ``Commands``, with its arguments."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import zmqcluster as zc
from zmqcluster import NodeDown


class Tab(zc.GenServer, durable="tabs-behind-nat"):
    owner: str = ""
    items: zc.Log[int]

    by_owner = zc.Index("owner")

    @zc.call
    def open(self, owner: str) -> str:
        self.owner = owner
        return owner

    @zc.cast
    def add(self, item: int) -> None:
        self.items.append(item)

    @zc.stream
    async def numbers(self, count: int) -> AsyncIterator[int]:
        for number in range(count):
            yield number


tabs, chat = zc.Workers(Tab), zc.PubSub("chat")
online = zc.Presence("online", pubsub=chat)


class Commands:
    def __init__(self, node: zc.Node) -> None:
        self._node = node
        self._heard: list[Any] = []
        self._downs: list[tuple[str, str]] = []
        self._is_loading = False
        node.watch(lambda event: self._downs.append((event.node, event.reason)) if type(event) is NodeDown else None)
        node.subscribe("rumours", node.scheduler.spawn(self._inbox(), name="inbox"))

    async def _inbox(self) -> None:
        chat.subscribe("news")
        online.track("room", str(self._node.name), {})
        while True:
            message = await zc.receive()
            if not isinstance(message, bytes | zc.Lagged):  # a test repeats what a crash may have lost
                self._heard.append(getattr(message, "message", message))

    async def name(self) -> str:
        return self._node.name

    async def present(self) -> list[str]:
        return sorted(online.list("room"))

    async def heard(self) -> list[Any]:
        return self._heard

    async def take_downs(self) -> list[tuple[str, str]]:
        downs, self._downs = self._downs, []
        return downs

    async def broadcast(self, *messages: str) -> None:
        for message in messages:
            chat.broadcast("news", message)

    async def rotate(self, old: str, new: str) -> list[str]:
        return [str(await zc.keyring.add(new)), str(await zc.keyring.use(new)), str(await zc.keyring.remove(old))]

    async def gossip(self, text: str) -> None:
        self._node.publish("rumours", text)

    async def open_tabs(self, owner: str) -> list[str]:
        return [await tabs[f"{owner}{number}"].open(owner) for number in range(8)]

    async def find(self, owner: str) -> list[Any]:
        return [key async for key, _ in Tab.by_owner.find(owner)]

    async def stream(self, count: int) -> list[int]:
        return [number async for number in tabs["stream"].numbers(count)]

    async def cast(self, key: str, count: int) -> None:
        for item in range(count):
            tabs[key].add(item)

    async def follow(self, key: str, count: int) -> list[int]:
        items: list[int] = []
        async for _, item in tabs[key].items.follow():
            items.append(item)
            if len(items) == count:
                break
        return items

    async def start_load(self, key: str) -> None:
        self._is_loading = True
        self._load = asyncio.create_task(self._call_in_a_loop(key))

    async def _call_in_a_loop(self, key: str) -> int:
        number = failed_count = 0
        while self._is_loading:
            number += 1
            try:
                assert await tabs[key].open(str(number)) == str(number)
            except zc.ClusterError:
                failed_count += 1
                await asyncio.sleep(0.01)
        return number - failed_count

    async def end_load(self) -> int:
        """Return how many calls were answered, each with its own reply."""
        self._is_loading = False
        return await self._load

    async def flood(self, peer: str) -> int:
        """Return how many megabytes ``peer``'s connection takes."""
        for count in range(200):
            try:
                zc.send(("inbox", peer), bytes(1_000_000))
            except zc.LinkBusy:
                return count
            await asyncio.sleep(0)
        return 200


async def main(name: str, nodes: list[str]) -> None:
    options: Any = {"topologies": [zc.Static(nodes)], "store": os.environ["TABS_STORE"]}
    options["timing"] = replace(zc.Timing.lan(), unacked_ms=4_000)  # a test waits for it
    parts = tabs, chat, online
    async with zc.running(zc.Supervisor, parts, name=name, **options) if name else zc.client(*parts, **options):
        commands = Commands(zc.node())
        while line := await asyncio.to_thread(sys.stdin.readline):
            method, *arguments = json.loads(line)
            try:
                result = await getattr(commands, method)(*arguments)
            except zc.ClusterError as error:
                result = repr(error)
            print(json.dumps(result), flush=True)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    asyncio.run(main(sys.argv[1], sys.argv[2:]))
