"""The stores whose queues no running program counts. A tool reads such a store itself, or says that it cannot.

A tool knows of the store in its own settings, and of those in the notes of its host: see discovery/store_notes.py.
"""

import asyncio
import time
from contextlib import suppress
from pathlib import Path

from zmqcluster.errors import ClusterError
from zmqcluster.network.discovery.store_notes import read_stores
from zmqcluster.program.real_store import check_store_of_subprocess
from zmqcluster.program.settings import find_settings
from zmqcluster.runtime.node import Node
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.store import Store
from zmqcluster.tools.monitoring.queue_readings import QueueReadings
from zmqcluster.tools.monitoring.traffic.program_names import program_names
from zmqcluster.tools.monitoring.traffic.snapshot import Snapshot
from zmqcluster.tools.monitoring.traffic.stored_queues import UNKNOWN_S, QueueReport, StoreCounts
from zmqcluster.tools.monitoring.unconnected_programs import runs_on_this_host


class UnattendedStores:
    """The stores that ``node`` reads for a tool."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._of_settings = _store_of_settings() if node.run_directories() else None  # not in a simulation
        self._readings: dict[str, QueueReadings] = {}  # by the name of the store

    async def add_to(self, snapshot: Snapshot, timeout_s: float) -> None:
        """Call this when ``snapshot`` has the counts of the nodes. Further counts are under the name of their store."""
        node = self._node
        is_here = node.run_directories() and runs_on_this_host([*snapshot.reports, *snapshot.silent])
        notes = read_stores(node.run_directories(), node.cluster) if is_here else []
        notes = [each for each in notes if each.identity not in _attended(snapshot)]
        stores = [open_store(Path(each.file)) for each in notes if each.file and Path(each.file).exists()]
        named = {repr(each): each for each in (*stores, self._of_settings) if each is not None}
        self._readings = {name: self._readings.get(name) or QueueReadings(node, each) for name, each in named.items()}
        await asyncio.gather(*(self._count(name, each, snapshot, timeout_s) for name, each in named.items()))
        for note in notes:
            if note.file and not Path(note.file).exists():  # its queues are gone, whatever was counted earlier
                snapshot.queues[note.file] = QueueReport(StoreCounts(note.identity, (), 0, ()), 0.0, "", "", ())
            elif not note.file and note.identity not in _attended(snapshot) and time.time() - note.used_s < UNKNOWN_S:
                snapshot.unknown_stores[note.identity] = (
                    f"no program that answers has the PostgreSQL store that {program_names([note.node])[note.node]} "
                    "has used, so its queues cannot be counted. Run this tool with the ZMQCLUSTER_STORE of that program"
                )

    async def _count(self, name: str, store: Store, snapshot: Snapshot, timeout_s: float) -> None:
        readings = self._readings[name]
        if readings.last is not None and readings.last.store in _attended(snapshot):
            readings.expire()  # the next count must be newer than those of the nodes
            return
        report = await readings.report(timeout_s / 2)
        if report.counts is None:
            problem = report.problem or "the store has not answered yet"
            snapshot.unknown_stores[name] = f"the queues of {name} cannot be counted: {problem}"
        elif report.counts.store not in _attended(snapshot):
            snapshot.queues[name] = report
            snapshot.delayed[name] = readings.delayed
            if isinstance(path := getattr(store, "path", None), Path):
                snapshot.store_files[name] = str(path)


def _attended(snapshot: Snapshot) -> set[str]:
    """Return the identities of the stores that are counted, or that a node has tried to count."""
    reports = snapshot.queues.values()
    return {each.counts.store if each.counts else each.store for each in reports} - {""}


def _store_of_settings() -> Store | None:
    """Return None unless the settings name a store that can have queues."""
    with suppress(ClusterError):
        if (setting := find_settings().get("store")) is not None:
            check_store_of_subprocess(setting.value)
            store = open_store(setting.value)
            return store if hasattr(store, "queue_database") else None
    return None
