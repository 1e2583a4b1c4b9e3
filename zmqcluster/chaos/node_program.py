"""Node of a chaos run, in an OS process of its own: the program under test, its load, and the orders of the parent.

stdin   the settings; then an order per line: {"do": "cut", "peers": [[name, [endpoint]]]}  {"do": "pause"}  ...
stdout  {"event": "ready", ...}, the journal of the load, and {"event": "done"} after each order
"""

import asyncio
import json
import logging
import os
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

from zmqcluster.chaos.checks import records_of, take_snapshot
from zmqcluster.chaos.flood import Flood
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.transport.zeromq.cuttable_transport import CutPeer, CuttableTransport
from zmqcluster.program.load import load
from zmqcluster.program.run import run
from zmqcluster.program.running_node import SERVICES
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.node import Node

CALLERS_COUNT = 8  # concurrent callers on each node
PAUSE_S = 0.02  # after a call that failed


def say(event: str, **fields: Any) -> None:
    sys.stdout.write(json.dumps({"event": event, **fields}) + "\n")
    sys.stdout.flush()


class NodeJournal:
    """The journal of one caller; see ``counters``. Its lines survive the process, because the parent reads them."""

    def __init__(self, caller: str) -> None:
        self.caller = caller

    def begin(self, child: str) -> None:
        say("journal", child=child, runs=None)

    def done(self, child: str, *, runs: bool) -> None:
        say("journal", child=child, runs=runs)

    def violated(self, problem: str) -> None:
        say("journal", problem=problem)


Load = Callable[[NodeJournal], Awaitable[object]]


class CallLoad:
    """The callers of one node. While they are paused, no call is in flight."""

    def __init__(self) -> None:
        self._may_run = asyncio.Event()
        self._busy_count = 0
        self._is_idle = asyncio.Event()
        self.calls_count = 0
        self.failures: Counter[str] = Counter()

    async def run(self, load: Load, journal: NodeJournal) -> None:
        while True:
            await self._may_run.wait()
            self._busy_count += 1
            self._is_idle.clear()
            try:
                await load(journal)
                self.calls_count += 1
            except Exception as error:  # a call may fail while a node is unreachable; the report counts it
                self.failures[type(error).__name__] += 1
                await asyncio.sleep(PAUSE_S)
            finally:
                self._busy_count -= 1
                if not self._busy_count:
                    self._is_idle.set()

    def resume(self) -> None:
        self._may_run.set()

    async def pause(self) -> None:
        self._may_run.clear()
        while self._busy_count:
            await self._is_idle.wait()


async def obey(order: dict[str, Any], callers: CallLoad, transport: CuttableTransport, flood: Flood) -> dict[str, Any]:
    """Carry out an order of the parent, and return the answer."""
    match order:
        case {"do": "cut", "peers": peers}:
            transport.cut(CutPeer(name, tuple(endpoints)) for name, endpoints in peers)
        case {"do": "flood", "target": target, "per_s": per_s, "seconds": seconds}:
            await flood.send(target, per_s, seconds)
        case {"do": "account", "target": target}:
            return {**await flood.account(target)}
        case {"do": "resume"}:
            callers.resume()
        case {"do": "pause"}:
            await callers.pause()
        case {"do": "explain", "child": child}:
            return {"known": records_of(child)}
        case {"do": "look"}:
            return {**take_snapshot(), "calls": callers.calls_count, "failures": callers.failures}
    return {}


async def serve(load_path: str) -> None:
    """Run the load and carry out orders, from the start of the node to its end."""
    scheduler, transport = node().scheduler, cast(CuttableTransport, node().transport)
    callers, letter = CallLoad(), node().name.partition("@")[0]
    flood = Flood()
    await flood.start()
    if load_path:
        for number in range(CALLERS_COUNT):
            scheduler.spawn(callers.run(load(load_path), NodeJournal(f"{letter}-{number}")))
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    say("ready", endpoints=node().endpoints, floods=True)  # a campaign floods only nodes that say so
    async for line in reader:
        try:
            say("done", **await obey(json.loads(line), callers, transport, flood))
        except Exception as error:
            say("failed", problem=repr(error))
            raise


def main() -> None:
    """Run the node whose settings the parent sends first."""
    settings = json.loads(sys.stdin.readline())
    logging.basicConfig(level="INFO", format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    os.environ.update(settings.get("environment", {}))
    Node._replace_transport_type(CuttableTransport)
    run(
        load(settings["app"]),
        name=settings["name"],
        cookie=settings["cookie"],
        topologies=[Local()],
        services=(*SERVICES, partial(serve, settings["load"])),
    )


if __name__ == "__main__":
    main()
