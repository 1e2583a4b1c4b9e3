"""Deadlock detection by edge chasing: finds the servers that wait for each other, for the text of a CallTimeout.

    a call is about to time out ──> its server ──awaits a call──> the next server ──> ... ──> one that was met before
                                                  └─ on another node: CycleProbe ──> ... ──> CycleFound to the caller

The search begins in the last quarter of the timeout, so the error is not late, and calls that are answered in time pay
nothing. It only explains: no call fails sooner because of it.
Source: Chandy, Misra and Haas, "Distributed Deadlock Detection", 1983.
"""

from collections.abc import Iterator
from typing import Any

from zmqcluster.core import Call, Scheduler, current_scheduler, message
from zmqcluster.ids import Pid
from zmqcluster.native.brief_text import brief_call
from zmqcluster.runtime.introspection import awaited_by, children_of
from zmqcluster.runtime.remote.service import NodeMessage, node_pid
from zmqcluster.support.frozen import frozen

PATH_MAX = 16  # servers
BRANCHES_MAX = 8  # calls of one ``gather`` that are followed
STEPS_PER_S_MAX = 2_000  # an overloaded node has thousands of calls that time out; the others get no explanation
RESULTS_MAX = STEPS_PER_S_MAX  # a result is useful for about a second

Path = tuple[tuple[Pid, str], ...]  # the servers that wait, each with the request by which it was reached
Origin = tuple[str, int, int]  # identifies a search: node, incarnation, and its id there


@message(tag="cycle.probe")
@frozen
class CycleProbe(NodeMessage):
    """The last server of ``path`` waits for the reply of ``server`` to ``request``."""

    origin: Origin
    path: Path
    server: Any
    request: str

    def on_arrival(self) -> None:
        current_scheduler().hooks.cycles.on_probe(self)


@message(tag="cycle.found")
@frozen
class CycleFound(NodeMessage):
    """The call of the search ``origin`` waits for these requests, which wait for each other."""

    origin: Origin
    cycle: tuple[str, ...]

    def on_arrival(self) -> None:
        current_scheduler().hooks.cycles.on_found(self)


class CycleSearch:
    """Follows calls through the servers of one node."""

    def __init__(self) -> None:
        self._results: dict[int, list[str]] = {}  # of the last searches, by id; each list belongs to its call
        self._last_id = 0
        self._second = 0  # of the loop's clock
        self._steps_count = 0  # in that second

    @property
    def _scheduler(self) -> Scheduler:
        return current_scheduler()

    def begin(self, server: Any, request: str, cycle: list[str], has_time: bool) -> None:
        """Put the cycle that a call waits for into ``cycle``. Only with ``has_time`` other nodes are asked too."""
        origin = None
        if has_time:
            self._last_id += 1
            self._results[self._last_id] = cycle
            self._results.pop(self._last_id - RESULTS_MAX, None)
            origin = (self._scheduler.node, self._scheduler.incarnation, self._last_id)
        cycle[:] = self._follow(origin, (), server, request) or cycle

    def on_found(self, found: CycleFound) -> None:
        _, incarnation, search_id = found.origin
        if incarnation == self._scheduler.incarnation and search_id in self._results:
            self._results[search_id][:] = found.cycle

    def on_probe(self, probe: CycleProbe) -> None:
        if cycle := self._follow(probe.origin, probe.path, probe.server, probe.request):
            found = CycleFound(probe.origin, cycle)
            if probe.origin[0] == self._scheduler.node:
                self.on_found(found)
            elif self._may_ask(probe.origin[0]):
                self._send(probe.origin[0], found)

    def _follow(self, origin: Origin | None, path: Path, server: Any, request: str) -> tuple[str, ...]:
        """Return the cycle that ``request`` runs into on this node, or nothing. Send a probe where it leaves it."""
        if server is None or len(path) > PATH_MAX or not self._count_step():
            return ()
        node = server.node if isinstance(server, Pid) else server[1] if isinstance(server, tuple) else None
        if node not in (None, self._scheduler.node):
            if origin is not None and self._may_ask(node):
                self._send(node, CycleProbe(origin, path, server, request))
            return ()
        if isinstance(server, tuple) and (addresses := self._scheduler.addresses) is not None:
            found = addresses.running(server[0])  # a worker in a shard has no registered name
            server = found if found is not None and found.node == node else server
        if (waiting := self._scheduler.waiting_at(server)) is None:
            return ()
        pid, code, awaited = waiting
        step = f"{code}.{request}"
        for position, (earlier, _) in enumerate(path):
            if earlier == pid:
                return (step, *(each for _, each in path[position + 1 :]))
        for call in _calls_behind(awaited, PATH_MAX):
            text = brief_call(call.method, call.request, call.keywords)
            if cycle := self._follow(origin, (*path, (pid, step)), call.destination(), text):
                return cycle
        return ()

    def _count_step(self) -> bool:
        """Return whether this node has time for another step."""
        second = int(self._scheduler.loop.time())
        self._steps_count = self._steps_count + 1 if second == self._second else 1
        self._second = second
        return self._steps_count <= STEPS_PER_S_MAX

    def _may_ask(self, node: str) -> bool:
        """A search opens no connection."""
        return self._scheduler.owner.terms(node) is not None

    def _send(self, node: str, inner: NodeMessage) -> None:
        if node == self._scheduler.node:
            self._scheduler.deliver(node_pid(node), inner)
        else:
            self._scheduler.offer_internal(node_pid(node), inner)  # without room, the timeout has no explanation


def _calls_behind(awaited: Any, depth_max: int) -> Iterator[Call]:
    """Yield the open calls that an awaited future stands for: itself, those of a ``gather``, that of a task."""
    if isinstance(awaited, Call):
        if not awaited.done():
            yield awaited
    elif awaited is not None and depth_max:
        children = [each for each in children_of(awaited) if not each.done()]
        for each in children[:BRANCHES_MAX] or [awaited_by(awaited)]:
            yield from _calls_behind(each, depth_max - 1)
