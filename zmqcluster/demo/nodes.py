"""OS processes of the demo, as the parent controls them."""

import asyncio
import json
import os
import secrets
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from zmqcluster.demo.finance import Donation

DemoEvent = dict[str, Any]
OnEvent = Callable[["DemoNode", DemoEvent], None]
OnEnd = Callable[["DemoNode"], None]


class DemoNode:
    """A node. ``on_event`` is called with each of its events, then ``on_end`` once when the process has ended."""

    def __init__(self, name: str, log: Path) -> None:
        self.name, self.log = name, log
        self.pending: dict[str, Donation] = {}  # sent to this node and not yet acknowledged
        self.alive = False
        self._process: asyncio.subprocess.Process | None = None
        self._reading: asyncio.Task[None] | None = None

    async def start(self, settings: dict[str, Any], on_event: OnEvent, on_end: OnEnd) -> None:
        with self.log.open("wb") as log:
            self._process = await asyncio.create_subprocess_exec(
                sys.executable,
                "-m",
                "zmqcluster.demo.node",
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=1 << 20,
            )
        self.alive = True
        self._write({**settings, "name": self.name})
        self._reading = asyncio.create_task(self._read(on_event, on_end))

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def give(self, donations: list[Donation]) -> None:
        """Send donations to this node."""
        self.pending.update((each.id, each) for each in donations)
        self._write([(each.id, each.donor, each.region, str(each.amount), each.currency) for each in donations])

    def ask_for_totals(self) -> None:
        """Let this node report what all donors have given, as it was saved."""
        self._write("totals")

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        os.kill(self.pid, signal.SIGKILL)

    async def end(self) -> None:
        """Close its stdin, so that the node shuts down gracefully; kill it if it does not exit within 5 s."""
        if self._process is None or self._reading is None:
            return
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            await asyncio.wait_for(self._process.wait(), 5.0)
        except TimeoutError:
            self._process.kill()
            await self._process.wait()
        await self._reading

    def _write(self, value: object) -> None:
        assert self._process is not None and self._process.stdin is not None
        if self.alive:
            self._process.stdin.write(json.dumps(value).encode() + b"\n")

    async def _read(self, on_event: OnEvent, on_end: OnEnd) -> None:
        assert self._process is not None and self._process.stdout is not None
        async for line in self._process.stdout:
            if line.endswith(b"\n"):  # a kill may truncate the last one
                on_event(self, json.loads(line))
        self.alive = False
        on_end(self)


def make_nodes(letters: str, log_folder: Path) -> list[DemoNode]:
    """Return a node per letter. A random tag in the names separates two demos; without a port each takes a free one."""
    tag = secrets.token_hex(2)
    return [DemoNode(f"{letter}-{tag}@127.0.0.1", log_folder / f"{letter}.log") for letter in letters]


def new_settings(nodes_count: int, store: Path) -> dict[str, Any]:
    """Return the common settings of the nodes of one run, with a cookie of its own."""
    return {"cookie": secrets.token_hex(16), "nodes_count": nodes_count, "store": str(store)}
