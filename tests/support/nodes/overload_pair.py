"""Two nodes of ``overload_node``, a caller and a server, and the promises that hold under every overload."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.support.node_process import free_name

PROGRAM = Path(__file__).with_name("overload_node.py")
PYTHON = os.environ.get("NODE_PYTHON", sys.executable)  # to measure another built checkout
GROWTH_MB_MAX = 150
WITHIN_S = 60.0


class CappedNode:
    """One node, which the interpreter ``python`` runs."""

    def __init__(self, python: str, name: str, peer: str, store: str, folder: Path) -> None:
        self.name = name.partition("@")[0]
        self._log = folder / f"{self.name}.log"
        self._before_mb = 0
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(folder), "PYTHONPATH": ""}
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                [python, "-P", PROGRAM, name, peer, store],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env=environment,
            )

    def await_start(self) -> None:
        assert self._answer() == "ready"
        self._before_mb = self._status_mb("VmRSS")

    def ask(self, order: str, **arguments: Any) -> Any:
        assert self._process.stdin is not None
        print(json.dumps([order, arguments]), file=self._process.stdin, flush=True)
        return self._answer()

    def growth_mb(self) -> int:
        """Return by how much the peak of its resident memory is above that after the start."""
        assert self._process.poll() is None, f"{self.name} has ended"
        return self._status_mb("VmHWM") - self._before_mb

    def close(self) -> None:
        """Kill the node, and print the end of its log, which pytest shows if the test has failed."""
        self._process.kill()
        with suppress(BrokenPipeError):  # an order to a node that had ended is still in the buffer
            self._process.communicate()
        print(*(f"{self.name}: {line[:300]}" for line in self._log.read_text().splitlines()[-15:]), sep="\n")

    def _answer(self) -> Any:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        assert line, f"{self.name} has ended"
        return json.loads(line)

    def _status_mb(self, field: str) -> int:
        (size_kb,) = re.findall(rf"{field}:\s*(\d+)", Path(f"/proc/{self._process.pid}/status").read_text())
        return int(size_kb) >> 10


class Pair:
    def __init__(self, caller: CappedNode, server: CappedNode) -> None:
        self.caller, self.server = caller, server

    def check_health(self) -> str:
        """Assert that both nodes live, have kept their session and are within the bound. Return their growth."""
        growth_mb = {node.name: node.growth_mb() for node in self.nodes()}
        assert max(growth_mb.values()) <= GROWTH_MB_MAX, f"MB of growth: {growth_mb}"
        for node in self.nodes():
            seen = node.ask("seen")
            assert (seen["downs"], len(seen["peers"])) == ([], 1), node.name
        return ", ".join(f"{name} +{size_mb} MB" for name, size_mb in growth_mb.items())

    def check_outcomes(self, outcomes: str) -> None:
        """Assert that an answered call ran once, a refused one never, and no call twice."""
        allowed = {"a": (1,), "r": (0,), "t": (0, 1), "f": (0, 1)}
        here, there = (bytes.fromhex(each.ask("seen")["runs"]).ljust(len(outcomes), b"\0") for each in self.nodes())
        counts = [sum(each) for each in zip(here, there, strict=True)]
        wrong = [(at, each, counts[at]) for at, each in enumerate(outcomes) if counts[at] not in allowed[each]]
        assert wrong[:10] == []

    def nodes(self) -> tuple[CappedNode, CappedNode]:
        return self.caller, self.server


@contextmanager
def running_pair(folder: Path, store: str | None = None, caller: str = PYTHON, server: str = PYTHON) -> Iterator[Pair]:
    """Run the nodes with the interpreters ``caller`` and ``server``, by default on a SQLite file."""
    names = free_name("caller"), free_name("server")
    with ExitStack() as stack:
        nodes = []
        for python, (name, peer) in ((caller, names), (server, names[::-1])):
            nodes.append(CappedNode(python, name, peer, store or str(folder / "states.db"), folder))
            stack.callback(nodes[-1].close)
        for node in nodes:
            node.await_start()
        yield Pair(*nodes)


def await_value(read: Callable[[], Any], holds: Callable[[Any], object]) -> Any:
    """Return the first value of ``read`` that ``holds`` accepts."""
    deadline_s = time.monotonic() + WITHIN_S
    while not holds(value := read()):
        assert time.monotonic() < deadline_s, f"after {WITHIN_S} s: {value}"
        time.sleep(0.05)
    return value
