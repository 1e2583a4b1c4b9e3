"""History of a strong registry on real processes that are cut off, killed and frozen, and its check.

    python -m tests.support.names.strong_history 7 120        seed, seconds

Three voters and one other node run ``strong_load``. The faults are drawn from the seed, the rest is up to the machine.
A history is right if it is linearizable, and later holders have greater tokens.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

from tests.support.cookie import COOKIE
from tests.support.names.linearizability import Operation, find_violation, registry_model
from tests.support.node_process import free_name
from zmqcluster.chaos.campaign import CUT, FREEZE, KILL, NodeProcess, Unresponsive

Line = dict[str, Any]
VOTERS_COUNT, NODES_COUNT = 3, 4
CALM_S = (0.5, 3.0)  # between two faults
FAULT_S = (0.5, 9.0)  # leases last 5 s


async def record(seed: int, span_s: float, folder: Path) -> list[Line]:
    """Run the nodes for ``span_s`` with faults; return the lines of their journals."""
    chance, lines = Random(seed), list[Line]()
    names = [free_name(letter) for letter in "abcdef"[:NODES_COUNT]]
    os.environ.update(HISTORY_VOTERS=" ".join(names[:VOTERS_COUNT]), ZMQCLUSTER_RUN_DIR=str(folder))
    module = "tests.support.names.strong_load"
    settings = {"app": f"{module}:Names", "load": f"{module}:load", "cookie": COOKIE}
    nodes = [NodeProcess({**settings, "name": name}, folder / "log", lines.append) for name in names]
    try:
        await asyncio.gather(*map(start, nodes))
        end_s = time.monotonic() + span_s
        while time.monotonic() < end_s:
            await asyncio.sleep(chance.uniform(*CALM_S))
            await harm(chance.choice((KILL, FREEZE, CUT)), chance.choice(nodes), nodes, chance.uniform(*FAULT_S))
            await asyncio.gather(*map(revive, nodes))
        await asyncio.sleep(CALM_S[1])
    finally:
        await asyncio.gather(*(node.end(signal.SIGKILL) for node in nodes))
    return lines


async def start(node: NodeProcess) -> None:
    await node.start(sys.executable)
    await node.order("resume")


async def revive(node: NodeProcess) -> None:
    """Start ``node`` again if it has ended: killed by a fault, or by its own watchdog."""
    try:
        await node.order("resume")
    except Unresponsive:
        await node.end(signal.SIGKILL)
        await start(node)


async def harm(kind: str, victim: NodeProcess, nodes: Sequence[NodeProcess], for_s: float) -> None:
    """Kill ``victim``, or freeze it or cut it off for ``for_s``."""
    print(f"{kind} {victim.name} for {for_s:.1f} s at {time.monotonic():.4f}", flush=True)
    if kind == KILL:
        await victim.end(signal.SIGKILL)
        return
    if kind == FREEZE:
        victim.send_signal(signal.SIGSTOP)
        await asyncio.sleep(for_s)
        victim.send_signal(signal.SIGCONT)
        return
    others = [node for node in nodes if node is not victim]
    for lost in ([[victim.name, victim.endpoints]], []):
        await asyncio.gather(*(node.order("cut", peers=lost) for node in others))
        await victim.order("cut", peers=[[node.name, node.endpoints] for node in others] if lost else [])
        await asyncio.sleep(for_s if lost else 0)


# --- check


def operations_of(lines: Sequence[Line], suspect: str | None = None) -> list[Operation]:
    """Return the history that the journals tell.

    A holder that was stopped had its name at least as long as its own lines say. Other lines of its node prove nothing:
    after a freeze, the node may write them when the lease has expired. ``suspect`` is a waiter that may have been
    granted its name, although no lookup has seen that.
    """
    history: list[Operation] = []
    registered: dict[str, Operation] = {}  # by pid, while it may hold its name
    held_s: dict[str, float] = {}  # by pid
    ends: dict[str, Operation] = {}  # by pid, an ``unregister`` under way
    located = {line["answer"] for line in lines if line["step"] == "located"}
    for line in lines:
        pid, at_s = line["pid"], line["at"]
        match line["step"]:
            case "located":
                history.append(Operation(pid, "locate", (line["key"],), line["since"], at_s, line["answer"]))
            case "register":
                registered[pid] = Operation(pid, "register", (line["key"], pid), at_s)
                history.append(registered[pid])
            case "registered" if line["answer"] == "never":
                history.remove(registered.pop(pid))
            case "registered" if line["answer"] == "maybe":
                operation = registered.pop(pid)
                history.append(Operation(pid, "free", operation.argument, operation.start))
            case "registered":
                registered[pid].end, registered[pid].answer = at_s, line["answer"]
                if line.get("waited") and (pid in located or pid == suspect):
                    # It was refused, and then asked again until its timeout. If its node was cut off meanwhile, the
                    # voters may have granted a request whose answer never arrived, as for "maybe". Each such pair
                    # doubles the search, so it is added only for a waiter that a lookup has seen.
                    refused = registered[pid]
                    history.append(Operation(pid, "register", refused.argument, refused.start))
                    history.append(Operation(pid, "free", refused.argument, refused.start))
                if not line["answer"]:
                    del registered[pid]
            case "held":
                held_s[pid] = line["until"]
            case "free":
                ends[pid] = Operation(pid, "free", registered.pop(pid).argument, line["since"])
                history.append(ends[pid])
            case "freed":
                ends[pid].end, ends[pid].answer = at_s, True
    for pid, operation in registered.items():
        history.append(Operation(pid, "free", operation.argument, held_s.get(pid, operation.start)))
    return history


def _violation_of(history: Sequence[Operation]) -> str | None:
    return find_violation(history, registry_model, key=lambda each: each.argument[0])


def problems_of(lines: Sequence[Line]) -> list[str]:
    """Return what is wrong with a history. Raises Undecided."""
    history = operations_of(lines)
    violation = _violation_of(history)
    if violation:  # only the refusals of others may show such a grant
        waiters = [line["pid"] for line in lines if line.get("waited") and line["pid"] in violation]
        if any(not _violation_of(operations_of(lines, waiter)) for waiter in waiters):
            violation = None
    tokens = {line["pid"]: line["token"] for line in lines if "token" in line}
    held = sorted(
        (each for each in history if each.client in tokens and each.name == "register"), key=lambda each: each.end
    )
    problems = [violation] if violation else []
    for later in held:
        key = later.argument[0]
        before = [tokens[each.client] for each in held if each.argument[0] == key and each.end < later.start]
        if before and max(before) >= tokens[later.client]:
            problems.append(f"{later} has the token {tokens[later.client]}, after {max(before)}")
    return problems


def report(lines: Sequence[Line], folder: Path) -> str:
    """Return the log of the nodes, and the journal as JSON lines that ``problems_of`` can check again."""
    return "\n".join([(folder / "log").read_text(), *map(json.dumps, lines)])


def main(seed: int, span_s: float) -> int:
    with tempfile.TemporaryDirectory() as folder:
        lines = asyncio.run(record(seed, span_s, Path(folder)))
        if problems := problems_of(lines):
            print(report(lines, Path(folder)))
    print(f"{len(operations_of(lines))} operations, {sum('token' in line for line in lines)} names held")
    print("\n".join(problems) or "linearizable")
    return bool(problems)


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), float(sys.argv[2])))
