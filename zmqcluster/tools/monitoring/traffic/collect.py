"""Asks the nodes and clients of a cluster for their traffic. It only calls their inspectors."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any

from zmqcluster.core import call
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    ConnectionFailed,
    NoConnectionError,
    NoProcessError,
    ServerExited,
)
from zmqcluster.exits import is_expected
from zmqcluster.ids import NodeName, other_spelling
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import BLOCKED_SUFFIX, RunDirectories, socket_path
from zmqcluster.runtime.broadcasts.addressing import Stall
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.runtime.introspection import line_among
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import connect_to, with_unconnected_programs
from zmqcluster.tools.monitoring.server_faults import DownChild, ServerCrashes
from zmqcluster.tools.monitoring.text_table import duration
from zmqcluster.tools.monitoring.traffic.report import HAS_LEFT, NO_INSPECTOR, Details, NodeTraffic
from zmqcluster.tools.monitoring.traffic.rows import Summary
from zmqcluster.tools.monitoring.traffic.stored_queues import ConsumerReport, QueueReport
from zmqcluster.tools.monitoring.traffic.summary import Snapshot, summarize

INTERVAL_S = 1.0
TIMEOUT_S = 3.0

UNKNOWN = "its event loop is blocked, or it is suspended: see its log"


async def traffic_at(name: str, timeout_s: float = TIMEOUT_S) -> tuple[NodeTraffic, Details]:
    """Return the report of one node, and its details. Raises as a call."""
    report, scopes = await call((inspect.NAME, name), ("detailed traffic",), timeout_s=timeout_s)
    return report, {each.scope: each for each in scopes}


async def store_at(name: str, timeout_s: float) -> dict[str, Any]:
    """Return what a node says of its store; nothing if it does not answer."""
    try:
        return await inspect.ask_about_workers(name, ("store",), timeout_s)
    except ClusterError:
        return {}


async def add_queues(snapshot: Snapshot, stores: dict[str, dict[str, Any]], timeout_s: float) -> None:
    """Ask the nodes whose answer to ``store_at`` offers stored queues."""

    async def ask(name: str) -> None:
        try:
            answer = await call((inspect.NAME, name), ("stored queues and delays", timeout_s / 2), timeout_s=timeout_s)
        except (NoConnectionError, NoProcessError):
            pass  # the node has just ended, and its members with it
        except ClusterError as error:
            is_ending = isinstance(error, ServerExited) and is_expected(error.reason)
            if not is_ending:
                snapshot.queues[name] = QueueReport(None, 0.0, str(error), "", ())
        else:
            snapshot.queues[name], snapshot.delayed[name] = answer

    for name, store in stores.items():
        snapshot.consumers[name] = [ConsumerReport(*each) for each in store.get("consumers", ())]
        if store.get("store_file"):
            snapshot.store_files[name] = store["store_file"]
        topics = store.get("enqueued")
        if topics is not None:
            snapshot.enqueued[name] = set(topics)
    await asyncio.gather(*map(ask, _counting_nodes(stores)))


def _counting_nodes(stores: dict[str, dict[str, Any]]) -> list[str]:
    """Return the nodes that use stored queues, and one node for each store that nobody on its host is using.

    Any other node would open a connection only to repeat a count, and a hundred of those exhaust a database's limit.
    """
    asked: list[str] = []
    used: set[tuple[str, int]] = set()
    unused: dict[tuple[str, int], str] = {}
    for name, store in sorted(stores.items()):
        if not store.get("counts_queues"):
            continue
        address, is_used = store["store_use"]
        place = (NodeName.parse(name).host, address)  # on another host, the same address may be another store
        if is_used:
            asked.append(name)
            used.add(place)
        else:
            unused.setdefault(place, name)
    return asked + [name for place, name in unused.items() if place not in used]


def add_server_faults(snapshot: Snapshot, stores: dict[str, dict[str, Any]]) -> None:
    """Take the faults of servers, and the publishers that wait, from the answers to ``store_at``."""
    for name, store in stores.items():
        if name in snapshot.reports:
            snapshot.crashes[name] = [ServerCrashes(*each) for each in store.get("crashes", ())]
            snapshot.down_children[name] = [DownChild(*each) for each in store.get("down", ())]
            snapshot.stalls[name] = [Stall(*each) for each in store.get("stalls", ())]
            if "droppable" in store:
                snapshot.droppable[name] = set(store["droppable"])


async def collect(seeds: Iterable[str], timeout_s: float = TIMEOUT_S) -> Snapshot:
    """Return the reports of ``seeds``, of their visible peers, and so on."""
    snapshot = Snapshot({}, {})
    asked: set[str] = set()

    def follow(names: Iterable[str], known_to: str | None) -> None:
        for name in sorted(set(names) - asked):
            asked.add(name)
            tasks.create_task(ask(name, known_to))

    async def ask(name: str, known_to: str | None) -> None:
        follow(await _add_report(snapshot, name, known_to, timeout_s), name)

    try:
        async with asyncio.TaskGroup() as tasks:
            follow(with_unconnected_programs(seeds), None)
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return snapshot


async def measure(
    seeds: Iterable[str],
    interval_s: float = INTERVAL_S,
    timeout_s: float = TIMEOUT_S,
    complete: Callable[[Snapshot, float], Awaitable[None]] | None = None,
) -> Summary:
    """Return the summary of two snapshots that are ``interval_s`` apart. ``complete`` adds to the second."""
    names = list(seeds)
    before, after = None, await collect(names, timeout_s)
    if any(report.scopes for report in after.reports.values()):  # otherwise there are no rates to wait for
        await asyncio.sleep(interval_s)
        before, after = after, await collect(names, timeout_s)
        for name in after.silent.keys() & before.reports.keys():
            if name not in own_node().nodes("connected"):
                after.silent[name] = HAS_LEFT
    await _add_unreached(after, timeout_s)
    stores = await _stores_of(after, timeout_s)
    add_server_faults(after, stores)
    await add_queues(after, stores, timeout_s)
    if complete is not None:
        await complete(after, timeout_s)
    return summarize(before, after)


async def _stores_of(snapshot: Snapshot, timeout_s: float) -> dict[str, dict[str, Any]]:
    stores = await asyncio.gather(*(store_at(name, timeout_s) for name in snapshot.reports))
    return dict(zip(snapshot.reports, stores, strict=True))


async def _add_unreached(snapshot: Snapshot, timeout_s: float) -> None:
    """Add the listed nodes that nobody reaches. They are nobody's peers, so they were not asked."""
    asked = {*snapshot.reports, *snapshot.silent}
    answers = await asyncio.gather(*(_unreached_by(each, timeout_s) for each in sorted(snapshot.reports)))
    for unreached in answers:
        for name, problem in unreached.items():
            if asked.isdisjoint((name, other_spelling(name))):
                snapshot.unreached.setdefault(name, problem)


async def _unreached_by(name: str, timeout_s: float) -> dict[str, str]:
    try:
        return await inspect.at(name).unreached.within(timeout_s)()
    except ClusterError:  # the node has ended since its report
        return {}


async def _add_report(snapshot: Snapshot, name: str, known_to: str | None, timeout_s: float) -> list[str]:
    """Add the report of a node, or the reason why it gives none. Return its peers."""
    try:
        if name != own_node().name and name not in own_node().nodes("connected"):
            await connect_to(name, timeout_s, known_to=known_to)
        snapshot.reports[name], snapshot.details[name] = await traffic_at(name, timeout_s)
        return [link.node for link in snapshot.reports[name].links]
    except NoProcessError:  # a client has an inspector until it closes
        snapshot.silent[name] = HAS_LEFT if is_client_name(name) else NO_INSPECTOR
    except CallTimeout:
        snapshot.silent[name] = _local_reason(name) or f"it is blocked or stopped: no answer within {timeout_s:g} s"
    except NoConnectionError:
        snapshot.silent[name] = HAS_LEFT
    except ConnectionFailed as error:
        snapshot.silent[name] = str(error)
        problem = own_node().last_problem(name)
        if problem is None:  # only the time is over
            snapshot.silent[name] = _local_reason(name) or str(error)
        elif is_client_name(name) and problem == "nobody listens there":
            snapshot.silent[name] = HAS_LEFT
    except ClusterError as error:
        snapshot.silent[name] = str(error)
    return []


def _local_reason(name: str) -> str | None:
    return explain_silence(name) if own_node().run_directories() else None


# --- why a program of this host runs and does not answer, from the ``BlockFile`` of its watchdog


def explain_silence(node: str, *, without_file: str | None = UNKNOWN) -> str | None:
    """Return the reason for a finding. None: ``node`` is not known to run on this host."""
    run_dirs = RunDirectories()
    pids = [entry.pid for entry in list_entries(run_dirs) if entry.is_alive and entry.name == node]
    if not pids:
        return None
    for run_dir in run_dirs.paths:
        with suppress(OSError, ValueError):  # there is no file, or it is just being written
            block = json.loads(socket_path(run_dir, node, BLOCKED_SUFFIX).read_bytes())
            line = line_among(reversed(block["calls"]))
            if block["pid"] in pids and line is not None:
                age_s = time.monotonic() - block["since_s"]
                return f"its event loop has been blocked for {duration(age_s)}, and is at {encodable(line)}"
    return without_file
