"""Web application of the dashboard: the page and its endpoints.

    GET live            the View as server-sent events, one a second
    GET node?name=...   the supervision trees and the longest queues of a node
    GET find?text=...   where children of cluster supervisors run, and sleeping workers with this key
    GET worker?kind=...&key=...     one worker
    GET jobs            the first jobs and letters of each kind and status: see tools/monitoring/workers/surveys.py

All endpoints are read-only.
"""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import asdict
from pathlib import Path
from typing import Any

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Route

from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.errors import ClusterError, ConnectionFailed, UsageError
from zmqcluster.runtime.current_node import node as current_node
from zmqcluster.tools.dashboard.watch import ANSWER_S_MAX, ClusterWatch
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.inspect import Branch, ProcessInfo
from zmqcluster.tools.web.pages import page_app

PAGE = Path(__file__).parent / "page"
CHILDREN_SHOWN, QUEUES_SHOWN, FOUND_MAX = 10, 20, 20
STREAM_S = 5.0  # length of one stream; a web server's graceful shutdown waits for open responses
RECONNECT_MS = 100
SCOPE = SUPERVISORS.prefix  # of the name of a cluster supervisor's process
NOT_BUFFERED = {"x-accel-buffering": "no"}  # disables buffering in nginx

type Fields = dict[str, Any]
STORE_S_MAX = 4.0  # longer than a node waits for its store


def dashboard_app(targets: Sequence[str] | None = None) -> Starlette:
    """Return the application. It shows the cluster of the node that is running when a request arrives.

    Args:
        targets: see ``ClusterWatch``.
    """
    watches: list[ClusterWatch] = []

    def watch() -> ClusterWatch:
        node = current_node()
        if not watches:
            watches.append(ClusterWatch(node, targets))
        elif watches[0].node is not node:  # the application may restart its node
            watches[0] = watches[0].through(node)
        return watches[0]

    async def live(_: Request) -> Response:
        return StreamingResponse(_events(watch()), media_type="text/event-stream", headers=NOT_BUFFERED)

    async def show_node(request: Request) -> Response:
        return await _answer(_details(watch(), request.query_params.get("name", "")))

    async def find(request: Request) -> Response:
        return await _answer(_find(watch(), request.query_params.get("text", "")))

    async def show_worker(request: Request) -> Response:
        kind, key = (request.query_params.get(name, "") for name in ("kind", "key"))
        return await _answer(worker_page(await watch().reachable_members(), kind, key))

    async def show_jobs(_: Request) -> Response:
        return await _answer(_jobs(watch()))

    routes = {"/live": live, "/node": show_node, "/find": find, "/worker": show_worker, "/jobs": show_jobs}
    return page_app(PAGE, [Route(path, endpoint) for path, endpoint in routes.items()])


async def _events(watch: ClusterWatch) -> AsyncIterator[str]:
    yield f"retry: {RECONNECT_MS}\n\n"
    async with aclosing(watch.views(STREAM_S)) as views:
        async for view in views:
            yield f"data: {json.dumps(view, default=_fields)}\n\n"


def _fields(row: Any) -> dict[str, Any]:
    """As ``asdict``, which copies every list and takes ten times as long."""
    return {name: getattr(row, name) for name in row.__slots__}


async def _answer(asked: Any) -> Response:
    try:
        return JSONResponse(await asked)
    except ClusterError as error:
        return JSONResponse({"problem": str(error)}, 503)


async def _jobs(watch: ClusterWatch) -> dict[str, Any]:
    kinds = await watch.open_work.ask("work lists", STORE_S_MAX) if await watch.reachable_members() else []
    if not kinds:
        return {"problem": "No node that answers runs durable servers, or has a store with any."}
    return {"kinds": kinds, "clock_ms": time.time_ns() // 1_000_000}


async def _details(watch: ClusterWatch, name: str) -> dict[str, Any]:
    if name not in watch.members():
        raise ConnectionFailed(name, "it is down, or not a node of this cluster")
    inspector = inspect.at(name)
    node, trees, processes, overload, workers = await asyncio.gather(
        inspector.node(),
        inspector.tree(CHILDREN_SHOWN),
        inspector.processes("queued", QUEUES_SHOWN),
        inspect.at(name).overload(),
        inspect.ask_about_workers(name, ("store",), STORE_S_MAX),
    )
    return {
        "os_pid": node.os_pid,
        "dropped_messages": node.dropped_messages,
        "counters": node.counters,
        "overload": list(map(asdict, overload)),
        "kinds": workers.get("kinds", []),
        "trees": list(map(_branch, trees)),
        "processes": list(map(_process, processes)),
    }


async def _find(watch: ClusterWatch, text: str) -> list[dict[str, str]]:
    """Return the workers that ``text`` names in full, also sleeping ones, and then the children that match it.

    Raises:
        ClusterError: nothing is found, and a node or the store has not answered.
    """
    keys, problem = await saved_keys(watch.members(), text)
    named = []
    for kind, key, scope in keys:
        place = await worker_page(watch.members(), kind, key, reads_store=False)
        nodes = ", ".join(each["node"] for each in place.get("instances", ()))
        is_unknown = (place.get("shard") or {}).get("node") in place.get("unasked", ())
        state = "running" if nodes else "unknown" if is_unknown else "asleep"
        named.append({"scope": scope, "id": key, "node": nodes, "state": state})
    try:
        children = await _find_children(watch, text)
    except ClusterError:
        if not named:
            raise
        children = []
    if problem and not named and not children:
        raise UsageError(f"No running worker matches, and sleeping ones cannot be searched: {problem}")
    known = {(each["scope"], each["id"]) for each in named}
    return [*named, *(each for each in children if (each["scope"], each["id"]) not in known)][:FOUND_MAX]


async def _find_children(watch: ClusterWatch, text: str) -> list[dict[str, str]]:
    """Ask one node after the other: not all have replicas of the cluster supervisors, and some may not answer.

    Raises:
        ClusterError: of the last node that did not answer, if no other has found a child.
    """
    problem: ClusterError | None = None
    for name in watch.members():
        try:
            if found := await inspect.at(name).find_children.within(ANSWER_S_MAX)(text, FOUND_MAX):
                return list(map(asdict, found))
        except ClusterError as error:
            problem = error
    if problem is not None:
        raise problem
    return []


def _branch(branch: Branch) -> dict[str, Any]:
    names = [branch.id, *branch.names]
    return {
        "title": " ".join(dict.fromkeys(filter(None, names))) or branch.label,
        "id": branch.id,
        "scope": next((name.removeprefix(SCOPE) for name in branch.names if name.startswith(SCOPE)), None),
        "label": branch.label,
        "state": branch.state,
        "children": list(map(_branch, branch.children)),
        "left_out": branch.left_out,
    }


def _process(process: ProcessInfo) -> dict[str, Any]:
    return {
        "name": ", ".join(process.names) or process.label,
        "status": process.status,
        "queued": process.queued,
        "current": process.current or "",
    }


# --- one worker: all nodes say whether it runs there, and one of them reads the store


async def worker_page(members: Sequence[str], kind: str, key: str, *, reads_store: bool = True) -> Fields:
    """Return all that the page of a worker shows. ``saved`` is the answer of monitoring/workers/saved_worker.py."""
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
    for kind in sorted(sharded - {kind for kind, key in keys if key == text}):  # a worker may be awake and not saved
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
