"""``node --processes N``: a node for each core of the machine, under one parent process.

    parent ──> shop@10.0.0.5:7100, shop@10.0.0.5:7101, ...    each with the arguments of the command
           <── its program has finished, or a setting is wrong: not restarted
           <── any other exit, also with code 0: restarted, with exponential backoff while it fails at once
    SIGTERM, SIGINT ──> all of them, which shut down gracefully

The children know each other's names, and stop when their parent is gone: its exit closes their standard input.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import ON_OWN_END
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.system.processes import usable_cores_count
from zmqcluster.tools.commands.command import DONE, WRONG

__all__ = ["Service", "count_of", "names_of", "run_child", "run_processes"]

FINISHED = 113  # a child's exit code if its program has finished; it exits with 0 also after a stray SIGTERM
PAUSE_S_MIN, PAUSE_S_MAX = 0.1, 5.0
STEADY_S = 30.0  # the backoff is reset for a child that ran this long

Service = Callable[[], Coroutine[Any, Any, None]]

log = logging.getLogger("zmqcluster.node")


def count_of(text: str) -> int:
    """Return the number of processes: ``auto`` is the number of cores that this process may use."""
    if text == "auto":
        return usable_cores_count()
    if not text.isdecimal() or not 1 <= int(text) <= 1000:
        raise ConfigError(f"--processes is a number from 1 to 1000, or auto, not {text!r}")
    return int(text)


def names_of(first: str, count: int, *, any_port: bool = False) -> list[str]:
    """Return the names of the nodes: with the next ports, or with numbers if the first has no port and needs none.

    Args:
        any_port: a topology, such as ``Local``, finds nodes at any port.
    """
    name = NodeName.parse(first)
    if name.port is None and not any_port:
        return [first, *(f"{first}:{DEFAULT_PORT + number}" for number in range(1, count))]
    if name.port is None:
        return [first, *(f"{name.name}-{number}@{first.partition('@')[2]}" for number in range(2, count + 1))]
    return [NodeName.parse(f"{first.rpartition(':')[0]}:{name.port + number}") for number in range(count)]


def run_processes(names: Sequence[str], command: Sequence[str], health: str | None) -> int:
    """Run the command again for each name, until all have ended; return the greatest exit code."""
    return asyncio.run(_Parent(names, command, health).run())


class _Parent:
    def __init__(self, names: Sequence[str], command: Sequence[str], health: str | None) -> None:
        self._names, self._command, self._health = names, command, health
        self._children: dict[str, asyncio.subprocess.Process] = {}
        self._stopping = asyncio.Event()

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._pass_on, number)
        codes = await asyncio.gather(*map(self._keep, range(len(self._names))))
        return max(codes)

    def _pass_on(self, number: signal.Signals) -> None:
        self._stopping.set()
        for child in self._children.values():
            if child.returncode is None:
                child.send_signal(number)

    async def _keep(self, index: int) -> int:
        """Run one node, and restart it when it ends without being asked to; return its last exit code."""
        name, pause_s = self._names[index], PAUSE_S_MIN
        while not self._stopping.is_set():
            began_s = time.monotonic()
            child = self._children[name] = await self._start(index)
            code = await child.wait()
            if code == FINISHED:
                return DONE
            if code == WRONG or self._stopping.is_set():  # with a wrong setting it can never start
                return abs(code)
            pause_s = PAUSE_S_MIN if time.monotonic() - began_s > STEADY_S else min(2 * pause_s, PAUSE_S_MAX)
            log.warning("%s exited with code %d; restarting in %.1f s", name, code, pause_s)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), pause_s)
        return DONE

    async def _start(self, index: int) -> asyncio.subprocess.Process:
        environment = dict(os.environ)
        if self._health:
            host, _, port = self._health.rpartition(":")
            environment["ZMQCLUSTER_HEALTH"] = f"{host}:{int(port) + index}"
        return await asyncio.create_subprocess_exec(
            *self._command,
            *("--siblings", ",".join(self._names), "--number", str(index)),
            stdin=asyncio.subprocess.PIPE,
            env=environment,
            start_new_session=True,  # Ctrl-C in a terminal would reach the children twice
        )


def run_child(run_node: Callable[[Service, Service], object]) -> int:
    """Run the node of a child with these further services. Return the exit code for the parent."""
    code = DONE

    def on_own_end() -> None:
        nonlocal code
        code = FINISHED

    async def watch_program() -> None:
        node().scheduler.node_local[ON_OWN_END] = on_own_end

    try:
        run_node(watch_program, _watch_parent)
    except SystemExit as end:
        if end.code not in (None, DONE):
            raise
    return code


async def _watch_parent() -> None:
    """Shut this program down gracefully when its parent is gone. A service of the children."""
    loop, gone = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(sys.stdin, gone.set)
    try:
        await gone.wait()
    finally:
        loop.remove_reader(sys.stdin)
    log.warning("%s: the parent process is gone", node().name)
    os.kill(os.getpid(), signal.SIGTERM)
