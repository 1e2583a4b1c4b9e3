"""OS process of a node in a chaos run, as the parent controls it."""

import asyncio
import json
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

JsonLine = dict[str, Any]
ANSWER_S_MAX = 60.0  # for a start or an order; longer than any shutdown of a healthy node
LINE_BYTES_MAX = 1 << 28  # a snapshot lists every worker and name


class Unresponsive(Exception):
    """A node did not start, stop or respond in time, or exited unexpectedly."""


class NodeProcess:
    """One node. It keeps its name over restarts.

    Args:
        settings: passed to ``node_program``.
        log: file to which all its processes write.
        on_journal: called with each line of its journal.
    """

    def __init__(self, settings: dict[str, Any], log: Path, on_journal: Callable[[JsonLine], None]) -> None:
        self.name: str = settings["name"]
        self.endpoints: list[str] = []
        self._settings = settings
        self._log = log
        self._on_journal = on_journal
        self._process: asyncio.subprocess.Process | None = None
        self._answers: asyncio.Queue[JsonLine] = asyncio.Queue()
        self._reading: asyncio.Task[None] | None = None

    async def start(self, python: str) -> None:
        """Start the node with the interpreter ``python``, and wait until it is ready."""
        self._answers = asyncio.Queue()
        with self._log.open("ab") as log:
            self._process = await asyncio.create_subprocess_exec(
                *(python, "-m", "zmqcluster.chaos.node_program"),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=LINE_BYTES_MAX,
            )
        self._reading = asyncio.create_task(self._read(self._process, self._answers))
        self._write(self._settings)
        ready = await self._answer("start")
        self.endpoints = ready["endpoints"]

    async def order(self, do: str, **fields: Any) -> JsonLine:
        """Send an order to the node, and return its answer. Raises Unresponsive."""
        self._write({"do": do, **fields})
        return await self._answer(do)

    def send_signal(self, number: signal.Signals) -> None:
        os.kill(self._running().pid, number)

    async def end(self, number: signal.Signals) -> None:
        """Send a signal that ends the process, and wait for its end. Raises Unresponsive."""
        if self._process is None or self._process.returncode is not None:
            return
        self.send_signal(number)
        try:
            await asyncio.wait_for(self._process.wait(), ANSWER_S_MAX)
        except TimeoutError:
            raise Unresponsive(f"{self.name} has not exited {ANSWER_S_MAX:.0f} s after {number.name}") from None
        if self._reading is not None:
            await self._reading

    def _running(self) -> asyncio.subprocess.Process:
        assert self._process is not None, "the node was not started"
        return self._process

    def _write(self, value: object) -> None:
        stdin = self._running().stdin
        assert stdin is not None
        stdin.write(json.dumps(value).encode() + b"\n")

    async def _answer(self, asked: str) -> JsonLine:
        try:
            answer = await asyncio.wait_for(self._answers.get(), ANSWER_S_MAX)
        except TimeoutError:
            raise Unresponsive(f"{self.name} has not answered {asked!r} for {ANSWER_S_MAX:.0f} s") from None
        if answer["event"] == "ended":
            raise Unresponsive(
                f"{self.name} exited unexpectedly during {asked!r}; exit code {self._running().returncode}"
            )
        if answer["event"] == "failed":
            raise Unresponsive(f"{self.name} could not {asked}: {answer['problem']}")
        return answer

    async def _read(self, process: asyncio.subprocess.Process, answers: asyncio.Queue[JsonLine]) -> None:
        assert process.stdout is not None
        async for line in process.stdout:
            if not line.endswith(b"\n"):
                break  # a kill truncated it
            event = json.loads(line)
            if event["event"] == "journal":
                self._on_journal(event)
            else:
                answers.put_nowait(event)
        await process.wait()
        answers.put_nowait({"event": "ended"})
