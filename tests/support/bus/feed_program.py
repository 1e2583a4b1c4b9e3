"""A node that subscribes and publishes, for this release and the last one, and a script that publishes once.

    python -m tests.support.bus.feed_program node|hidden NAME PEER...
    python -m tests.support.bus.feed_program with|async|lifespan TEXT NODE...

A node answers each line of its input with a line of JSON: ``peers``, ``members``, ``heard``, or ``publish COUNT``.
"""

from __future__ import annotations

import asyncio
import json
import sys
from collections import defaultdict
from typing import Any

import zmqcluster as zc

bus, groups = zc.PubSub("feed"), zc.Groups("feed")
heard: dict[str, list[Any]] = defaultdict(list)  # by publisher


async def subscribe() -> None:
    bus.subscribe("items")
    groups.join("items")
    while True:
        message = await zc.receive()
        publisher, item, _ = ("lagged", message.count, None) if isinstance(message, zc.Lagged) else message
        heard[publisher].append(item)


async def publish(count: int) -> None:
    """Alternate between the topic and the group. Each tenth message is so long that it is sent in parts."""
    for number in range(count):
        padding = bytes(300_000 if number % 10 == 0 else 1_000)
        (bus if number % 2 else groups).broadcast("items", (str(zc.node().name), number, padding))
        await asyncio.sleep(0)


async def serve() -> None:
    await zc.Supervisor.start_link([bus, groups])
    zc.spawn(subscribe)
    while line := await asyncio.to_thread(sys.stdin.readline):
        request, *arguments = line.split()
        if request == "publish":
            await publish(int(arguments[0]))
        answers = {"peers": zc.nodes(), "members": len(groups.get_members("items")), "heard": heard}
        print(json.dumps(answers.get(request)), flush=True)


async def publish_in_block(block: Any, text: str) -> None:
    async with block:
        bus.broadcast("items", ("script", text, None))


if __name__ == "__main__":
    role, name, *peers = sys.argv[1:]
    if role in ("node", "hidden"):
        zc.run(serve, name=name, hidden=role == "hidden", topologies=[zc.Static(peers)])
    else:
        client = zc.client(bus, topologies=[zc.Static(peers)])
        try:
            if role == "with":
                with client:
                    client.run(bus.broadcast, "items", ("script", name, None))
            else:
                asyncio.run(publish_in_block(client if role == "async" else client(), name))
        except zc.NoConnectionError as error:
            print(error.node)
            sys.exit(1)
