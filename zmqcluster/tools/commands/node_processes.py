"""``node --processes N`` and ``node --reload``: nodes as the children of the launcher.

    parent ──> shop@10.0.0.5:7100, shop@10.0.0.5:7101, ...    each with the arguments of the command
           <── its program has finished, or a setting is wrong: not restarted
           <── any other exit, also with code 0: restarted, however often it fails
    SIGTERM, SIGINT ──> all of them shut down gracefully

The parent never imports the program. The children know each other's names, and share the parent's streams.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Coroutine, Sequence
from contextlib import closing
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import ON_OWN_END
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.system.processes import usable_cores_count
from zmqcluster.support.up_channel import is_under_up
from zmqcluster.tools.commands.command import DONE, WRONG
from zmqcluster.tools.launcher.guardian import Guardian
from zmqcluster.tools.launcher.launcher import Launcher, stop_time_ms
from zmqcluster.tools.launcher.program_run import ProgramSpec
from zmqcluster.tools.launcher.protocol.supervision import LaunchPolicy, ProgramNote

FINISHED = 113  # a child's exit code if its program has finished; it exits with 0 also after a stray SIGTERM
CHILD_VARIABLE = "_ZMQCLUSTER_CHILD"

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


def run_parent(command: Sequence[str], names: Sequence[str], health: str | None, *, reloads: bool) -> int:
    """Run the command again for each name, or once if there are no names. Return the greatest final exit code."""
    specs = [_sibling(command, names, number, health) for number in range(len(names))]
    specs = specs or [ProgramSpec("the node", command, {CHILD_VARIABLE: "1"})]
    policy = LaunchPolicy(stop_ms=stop_time_ms(), done_code=FINISHED, fatal_code=WRONG, reloads=reloads)
    if reloads:
        log.info("watching the Python files in %s", os.getcwd())
    # When ``up`` kills this process, it cannot reach the nodes. They must be gone before it exits or starts new ones.
    grace_s = 0 if is_under_up() else policy.stop_ms / 1000
    with closing(Guardian(grace_s)) as guardian:
        launcher = Launcher([specs], policy, guardian, _log_note)
        asyncio.run(launcher.run())
    return max(map(abs, launcher.supervision.final_codes), default=DONE)


def _sibling(command: Sequence[str], names: Sequence[str], number: int, health: str | None) -> ProgramSpec:
    environment = {CHILD_VARIABLE: "1"}
    if health:
        host, _, port = health.rpartition(":")
        environment["ZMQCLUSTER_HEALTH"] = f"{host}:{int(port) + number}"
    return ProgramSpec(names[number], [*command, "--siblings", ",".join(names), "--number", str(number)], environment)


def _log_note(note: ProgramNote) -> None:
    text = note.text if note.name is None else f"{note.name} {note.text}"
    log.log(logging.WARNING if note.is_failure else logging.INFO, "%s", text)


def claim_child_role() -> bool:
    """Return whether ``run_parent`` has started this process. Its own children do not inherit the role."""
    return os.environ.pop(CHILD_VARIABLE, None) is not None


def run_child(run_node: Callable[[Service], object]) -> int:
    """Run the node of a child with this further service. Return the exit code for the parent."""
    code = DONE

    def on_own_end() -> None:
        nonlocal code
        code = FINISHED

    async def watch_program() -> None:
        node().scheduler.node_local[ON_OWN_END] = on_own_end

    try:
        run_node(watch_program)
    except SystemExit as end:
        if end.code not in (None, DONE):
            raise
    return code
