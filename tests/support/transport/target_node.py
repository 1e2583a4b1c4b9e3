"""A node in a process of its own that a test attacks. It runs a ``Counter``, and the test can read its memory use.

    with TargetNode(cookie="...", encryption="none", descriptors_max=128) as target:  target.frame_address, target.log()

It is an ordinary node: nothing in it knows of the attack.
"""

from __future__ import annotations

import asyncio
import json
import os
import resource
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from types import TracebackType
from typing import Any

from tests.support.node_process import ROOT, free_port
from zmqcluster.core import call
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.node import Node

START_S_MAX = 30.0


class Counter(GenServer):
    """Keeps the numbers it is sent."""

    def init(self) -> None:
        self.numbers: list[int] = []

    def handle_info(self, message: int) -> None:
        self.numbers.append(message)

    @call
    def take(self) -> list[int]:
        """Return the numbers that arrived since the last call."""
        numbers, self.numbers = self.numbers, []
        return numbers

    @call
    def echo(self, value: object) -> object:
        return value


class TargetNode:
    """The process, as its parent sees it.

    Args:
        descriptors_max: RLIMIT_NOFILE of the process.
        room_bytes: how much more memory the process may allocate once it runs.
        port: of its name, if that differs from the port it listens at.
        options: of ``Node``.
    """

    def __init__(
        self,
        *,
        descriptors_max: int | None = None,
        room_bytes: int | None = None,
        port: int | None = None,
        **options: Any,
    ) -> None:
        listen_port = free_port()
        self.port = port or listen_port
        self.name = f"target@127.0.0.1:{self.port}"
        if port:
            options["listen"] = f"127.0.0.1:{listen_port}"
        self.encryption = options.get("encryption", "curve")
        self._folder = tempfile.TemporaryDirectory(prefix="zmqcluster-")
        self._log = Path(self._folder.name) / "log"
        arguments = {"name": self.name, "limits": [descriptors_max, room_bytes], "options": options}
        environment = os.environ | {"ZMQCLUSTER_RUN_DIR": self._folder.name, "PYTHONPATH": str(ROOT)}
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", "tests.support.transport.target_node", json.dumps(arguments)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment,
                cwd=ROOT,
                text=True,
            )
        assert self._process.stdout
        timer = threading.Timer(START_S_MAX, self._process.kill)
        timer.start()
        line = self._process.stdout.readline()
        timer.cancel()
        assert line, f"the node did not start: {self.log()}"
        self.frame_address, self.gossip_address = (tuple(address) for address in json.loads(line))

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def run_dir(self) -> Path:
        return Path(self._folder.name)

    def memory_bytes(self) -> int:
        """Return its resident memory."""
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def is_alive(self) -> bool:
        return self._process.poll() is None

    def log(self) -> str:
        return self._log.read_text()

    def __enter__(self) -> TargetNode:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.wait()
        for pipe in (self._process.stdin, self._process.stdout):
            assert pipe
            pipe.close()
        self._folder.cleanup()


# --- in the process


async def main(name: str, descriptors_max: int | None, room_bytes: int | None, options: dict[str, Any]) -> None:
    if descriptors_max is not None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))
    node = Node(name, timing=Timing.local(), **options)
    await node.start()

    async def start_counter() -> None:
        await Counter.start(name="counter")

    node.scheduler.spawn(start_counter())
    if room_bytes is not None:
        now_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * os.sysconf("SC_PAGE_SIZE")
        resource.setrlimit(resource.RLIMIT_AS, (now_bytes + room_bytes, now_bytes + room_bytes))
    assert node.links
    own = node.links.own
    print(json.dumps([tcp_address(endpoints[1]) for endpoints in (own.endpoints, own.gossip)]), flush=True)
    await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    arguments = json.loads(sys.argv[1])
    asyncio.run(main(arguments["name"], *arguments["limits"], arguments["options"]))
