"""The two ends of a stream in the core, without a Bus: node ``a`` of a SchedulerNetwork reads, and ``b`` serves."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from types import SimpleNamespace
from typing import Any

from tests.support.native.scheduler_network import SchedulerNetwork
from zmqcluster import _core as core


class StreamEnds:
    """A stream that has begun, and has no credit yet. ``task`` takes the steps of ``generator``."""

    def __init__(self, network: SchedulerNetwork, generator: AsyncGenerator[Any]) -> None:
        self._queue = core.ServiceQueue(
            network["b"],
            "scan",
            1,
            waiting_max=1,
            waiting_bytes_max=1,
            on_released=lambda: None,
            call_on_loop=network.loop.call_soon,
            on_abandoned=None,
        )
        server = network["b"].spawn(self._serve())
        caller = SimpleNamespace(
            requests=core.Tallies(network["a"]), on_failure=lambda request, _, error: request.finish(error)
        )
        balancer = core.Balancer(network["a"], caller, "scan")
        balancer.set_instances([server], 0, {"scan": True})
        self.request = core.PendingRequest("scan", (), None)
        self.inbox = core.StreamInbox(self.request, None)
        self.request.start(balancer)
        network.run()
        queued = self._queue.take()
        assert queued is not None and queued.writer is not None
        self.writer = queued.writer
        self.task = network.loop.create_task(self.writer.run_in_task(generator, lambda: None, lambda _: None))
        network.run()

    async def _serve(self) -> None:
        while True:
            assert self._queue.add(await core.receive(), is_stream=True)
