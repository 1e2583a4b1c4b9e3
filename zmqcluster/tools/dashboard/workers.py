"""One worker as the nodes see it: all say whether it runs there, and one of them reads the store."""

import asyncio
import time
from collections.abc import Sequence
from typing import Any

from zmqcluster.errors import ClusterError
from zmqcluster.tools.dashboard.watch import ANSWER_S_MAX
from zmqcluster.tools.monitoring import inspect

Fields = dict[str, Any]
STORE_S_MAX = 4.0  # longer than a node waits for its store


async def worker_page(members: Sequence[str], kind: str, key: str, *, reads_store: bool = True) -> Fields:
    """Return all that the page of a worker shows. ``saved`` is the answer of tools/monitoring/saved_worker.py."""
    answers, unasked = await _ask_all(members, "instance", kind, key)
    hosts = {name: each for name, each in answers.items() if each["server"]}
    if not hosts:
        left_out = f" Not answering: {', '.join(unasked)}." if unasked else ""
        return {"problem": f"No node runs workers of the kind {kind!r}.{left_out}"}
    running = {name: each["process"] for name, each in hosts.items() if each["process"]}
    running |= {each["found_on"]: None for each in hosts.values() if each["found_on"] in unasked}
    crashes = [{**each["crash"], "node": name} for name, each in answers.items() if each["crash"]]
    reader = max(hosts, key=lambda name: (hosts[name]["allows_values"], name in running))
    try:
        saved = await inspect.ask_about_workers(reader, ("saved", kind, key), STORE_S_MAX) if reads_store else {}
    except ClusterError as error:
        saved = {"problem": str(error)}
    return {
        "server": hosts[reader]["server"],
        "clock_ms": time.time_ns() // 1_000_000,
        "instances": [{"node": name, "process": process} for name, process in running.items()],
        "shard": next((hosts[name]["shard"] for name in (*running, reader) if name in hosts), None),
        "unasked": unasked,
        "crash": max(crashes, key=lambda crash: crash["clock_ms"], default=None),
        "saved": saved,
    }


async def saved_keys(members: Sequence[str], text: str) -> tuple[list[tuple[str, str, str]], str]:
    """Return kind, key and scope of the workers that ``text`` names in full, and why there may be more."""
    answers, _ = await _ask_all(members, "store")
    readers = {each["kind"]: (name, each["scope"]) for name, answer in answers.items() for each in answer["kinds"]}
    names = sorted({name for name, _ in readers.values()})
    found, unasked = await _ask_all(names, "find", text, timeout_s=STORE_S_MAX, keeps_problems=True)
    problems = [
        *(each["problem"] for each in found.values() if "problem" in each),
        *(f"{n} is silent." for n in unasked),
    ]
    keys = {(kind, key) for each in found.values() for kind, key in each.get("found", ()) if kind in readers}
    sharded = {each["kind"] for answer in answers.values() for each in answer["kinds"] if each["shards"]}
    for kind in sorted(sharded - {kind for kind, key in keys if key == text}):  # it may be awake without a saved state
        instances, _ = await _ask_all(list(answers), "instance", kind, text)
        keys |= {(kind, text) for each in instances.values() if each["process"]}
    return [(kind, key, readers[kind][1]) for kind, key in sorted(keys)], next(iter(problems), "")


async def _ask_all(
    names: Sequence[str], *request: Any, timeout_s: float = ANSWER_S_MAX, keeps_problems: bool = False
) -> tuple[dict[str, Fields], list[str]]:
    """Return the answers by node, and the nodes that gave none."""

    async def ask(name: str) -> Fields | None:
        try:
            answer = await inspect.ask_about_workers(name, request, timeout_s)
        except ClusterError:
            return None
        return answer if keeps_problems or "problem" not in answer else None

    answers = dict(zip(names, await asyncio.gather(*map(ask, names)), strict=True))
    found = {name: answer for name, answer in answers.items() if answer is not None}
    return found, [name for name in names if name not in found]
