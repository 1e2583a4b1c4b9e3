"""What the application of the dashboard answers, in virtual time and without a web server."""

import asyncio
import json
from collections.abc import Iterator
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring import inspect

pytest.importorskip("starlette")

donors = zc.ClusterSupervisor("donors")


class Donor(zc.GenServer):
    def init(self) -> None:
        self.total = 0


async def get(path: str, query: str = "") -> str:
    """Return the body of the answer."""
    from zmqcluster.tools.dashboard.application import dashboard_app

    parts: list[bytes] = []

    async def receive() -> Any:
        return await asyncio.get_running_loop().create_future()

    async def send(message: Any) -> None:
        parts.append(message.get("body", b""))

    scope = {"type": "http", "method": "GET", "path": path, "query_string": query.encode(), "headers": []}
    await asyncio.create_task(dashboard_app()(scope, receive, send))
    return b"".join(parts).decode()


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    """Three nodes with a worker. The first has no inspector."""

    async def main() -> None:
        if zc.node().name != simulation.full_name("a"):
            await inspect.serve()
        await zc.Supervisor.start_link([donors])
        await zc.forever()

    with Simulation(seed=1, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(1_000)
        simulation.run_on("b", lambda: donors.ensure("aisha", Donor))
        yield simulation


def test_a_worker_is_found_though_the_first_node_does_not_answer(simulation: Simulation) -> None:
    (found,) = json.loads(simulation.run_on("a", lambda: get("/find", "text=AISHA")))
    assert (found["scope"], found["id"]) == ("donors", "aisha")
    assert "problem" in json.loads(simulation.run_on("a", lambda: get("/find", "text=nobody")))


def test_a_stream_ends_soon_so_that_it_holds_up_no_web_server_that_is_told_to_end(simulation: Simulation) -> None:
    began_ms = simulation.loop.now_ms
    first, *views = simulation.run_on("b", lambda: get("/live")).strip().split("\n\n")
    assert first == "retry: 100"
    assert 3 <= len(views) <= 6 and 4_000 < simulation.loop.now_ms - began_ms < 6_000
    nodes = json.loads(views[-1].removeprefix("data: "))["nodes"]
    assert [(node["name"], node["state"]) for node in nodes] == [("a", "silent"), ("b", "up"), ("c", "up")]
