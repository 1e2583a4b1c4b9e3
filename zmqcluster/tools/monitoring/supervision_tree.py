"""Supervision trees of this node, read from the state of the supervisors without calling them.

    Branch(supervisor) ── children in start order, with ids ── Branch(worker), Branch(supervisor), ...
                       └─ other processes that have it as their parent

Invariant: a process is in one branch at most; a child that does not run has a branch without a pid.
"""

import asyncio
import heapq
from collections.abc import Iterable
from itertools import islice
from operator import attrgetter
from typing import Any

from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.core import current_scheduler, message
from zmqcluster.ids import Pid
from zmqcluster.support.frozen import frozen
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.worker_counts import listed_pids
lazy from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX
lazy from zmqcluster.otp.dynamic_supervisor import DynamicSupervisor
lazy from zmqcluster.otp.supervision.child_table import ChildInfo
lazy from zmqcluster.otp.supervisor import Supervisor

CHUNK = 2_000  # processes read in one turn of the event loop: a millisecond or two


@message(tag="inspect.branch")
@frozen
class Branch:
    """One process in a supervision tree, with its children, as returned by ``inspect.tree``.

    Attributes:
        id: The child's id. None for a root, and for a process that no supervisor lists.
        pid: The process, or None while the child is not running.
        label: The label of the process, as in ``ProcessInfo``.
        names: The local names of the process.
        kind: ``"worker"`` or ``"supervisor"``.
        state: ``"running"``, ``"restarting"`` or ``"stopped"``.
        children: The branches of the process's children.
        left_out: The number of children that are omitted, because they exceed ``children_max`` or are the workers of a
            shard.
    """

    id: str | None
    pid: Pid | None
    label: str
    names: tuple[str, ...]
    kind: str
    state: str
    children: tuple[Branch, ...] = ()
    left_out: int = 0


def tree(children_max: int | None = None) -> list[Branch]:
    """Return the supervision trees of this node as a list of ``Branch``, with the oldest root first.

    The call takes about a microsecond for each process that is not in a shard, and a few more for each branch.

    Args:
        children_max: Maximum number of children to include for each supervisor. By default there is no limit.
    """
    builder = TreeBuilder(children_max)
    builder.read(listed_pids(current_scheduler()))
    return builder.trees()


async def tree_with_pauses(children_max: int | None = None) -> list[Branch]:
    """As ``tree``, while other processes run."""
    builder = TreeBuilder(children_max)
    pids = listed_pids(current_scheduler())
    for first in range(0, len(pids), CHUNK):
        builder.read(pids[first : first + CHUNK])
        await asyncio.sleep(0)
    return builder.trees()


class TreeBuilder:
    """Builds branches from the parent of each process."""

    def __init__(self, children_max: int | None) -> None:
        self._scheduler = current_scheduler()
        self._children_max = children_max
        self._started: dict[Pid, list[Pid]] = {}
        self._supervisors: list[Pid] = []

    def read(self, pids: Iterable[Pid]) -> None:
        """Note the parents of processes."""
        for pid in pids:
            if (parent := self._scheduler.parent_of(pid)) is not None:
                self._started.setdefault(parent, []).append(pid)
            if self._is_supervisor(pid):
                self._supervisors.append(pid)

    def trees(self) -> list[Branch]:
        """Return the branches of the roots: servers with children, or supervisors, which no server has started."""
        return [self._branch(None, pid) for pid in sorted({*self._supervisors, *self._started}) if self._is_root(pid)]

    def _is_root(self, pid: Pid) -> bool:
        parent = self._scheduler.parent_of(pid)
        return self._server(pid) is not None and (parent is None or self._server(parent) is None)

    def _branch(self, id: str | None, pid: Pid) -> Branch:
        children, children_count = self._children(pid)
        info = self._scheduler.describe(pid) or {}
        return Branch(
            id,
            pid,
            label_text(info.get("label")),
            tuple(map(encodable, info.get("names", ()))),
            "supervisor" if children_count or self._is_supervisor(pid) else "worker",
            "running",
            tuple(map(self._child, children)),
            children_count - len(children),
        )

    def _child(self, child: ChildInfo) -> Branch:
        child_id = encodable(child.id) if isinstance(child.id, str) else child.id
        if child.pid is not None and self._scheduler.describe(child.pid) is not None:
            return self._branch(child_id or None, child.pid)
        return Branch(child_id, child.pid, "", (), child.kind, "stopped" if child.pid else child.state)

    def _children(self, pid: Pid) -> tuple[list[ChildInfo], int]:
        """Return the first children, up to the limit, and the number of all."""
        server = self._server(pid)
        if isinstance(server, Supervisor | DynamicSupervisor):
            try:
                return list(islice(server.listed(), self._children_max)), server.size()
            except AttributeError:  # its init has not finished
                return [], 0
        if hasattr(server, "unlisted_count"):  # a shard
            return [], server.unlisted_count()
        started = self._started.get(pid, [])
        id_of = getattr(server, "child_id_of", lambda _: None)  # only a cluster supervisor has this method
        children = [ChildInfo(id_of(each) or "", each, "running", "") for each in started[: self._children_max]]
        return children, len(started)

    def _is_supervisor(self, pid: Pid) -> bool:
        return bool(getattr(self._server(pid), "is_supervisor", False))

    def _server(self, pid: Pid) -> Any:
        return self._scheduler.server_of(pid)


def label_text(label: Any) -> str:
    """Return ``str(label)``. A label whose ``__str__`` raises must not hide all other processes."""
    try:
        return encodable(str(label))
    except Exception as error:
        return f"<{type(label).__qualname__}, whose str raised {error!r}>"


# --- search for children of the cluster supervisors by a part of their ids


@message(tag="inspect.child")
@frozen
class ChildPlace:
    """Says where a child of a cluster supervisor runs, as returned by ``inspect.find_children``.

    Attributes:
        scope: The scope of the cluster supervisor.
        id: The id of the child.
        node: The node on which the child runs.
        state: The child's state, such as ``"running"``.
    """

    scope: str
    id: str
    node: str
    state: str


async def find_children(text: str, count: int) -> list[ChildPlace]:
    """Search the children of this node's cluster supervisors, and return the matches, sorted by scope and id. Shards
    and the workers in them are not included.

    Args:
        text: The text that an id must contain. Case is ignored.
        count: Maximum number of results.
    """
    found: list[ChildPlace] = []
    for scope, supervisor in SUPERVISORS.items(current_scheduler().node_local):
        child_ids = supervisor.requests.child_ids()
        for first in range(0, len(child_ids), CHUNK):
            matching = [each for each in child_ids[first : first + CHUNK] if text.lower() in each.lower()]
            matching = [each for each in matching if not each.startswith(SHARD_PREFIX)]
            found += [ChildPlace(scope, *row) for row in map(supervisor.requests.find, matching) if row is not None]
            found = heapq.nsmallest(count, found, key=attrgetter("scope", "id"))
            await asyncio.sleep(0)
    return found
