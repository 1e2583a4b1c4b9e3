"""A PubSub and a Presence that publishes through it, for the conformance tests of both."""

from __future__ import annotations

from typing import Any

from tests.support.running import run
from zmqcluster.cluster.groups.presence import Presence
from zmqcluster.cluster.pubsub.handle import PubSub
from zmqcluster.ids import Pid
from zmqcluster.runtime.process import receive
from zmqcluster.testing.simulation import Simulation

chat = PubSub("chat")
online = Presence("online", pubsub=chat)


def subscriber(simulation: Simulation, name: str, *topics: str) -> tuple[Pid, list[Any]]:
    """Start a subscriber; return its pid and the list of the messages that it receives."""
    messages: list[Any] = []

    async def listen() -> None:
        for topic in topics:
            chat.subscribe(topic)
        while True:
            message = await receive()
            messages.append(message)

    pid = simulation.spawn(name, listen)
    simulation.run_ms(1)
    return pid, messages


def on_one_node(main: Any) -> Any:
    async def program() -> Any:
        await chat.start_link()
        await online.start_link()
        return await main()

    return run(program)
