"""Per-node state of limits: tickets, lock order and pacing."""

from __future__ import annotations

from itertools import count

from zmqcluster.core import current_scheduler
from zmqcluster.errors import UsageError
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.jobs.permits.terms import Pace, key_of_limit
from zmqcluster.otp.durable.state_writer import awake_servers

__all__ = ["NodeLimits", "node_limits", "time_of_ticket", "why_unusable"]

NODE_LIMITS: NodeKey[NodeLimits] = NodeKey("durable.limits")
CATCH_UP = 2  # grants that were delayed begin at this multiple of their rate
AGAIN = "this job holds the limit {0!r}, so its step {1!r} could wait for it forever: use it on one of the two"
CYCLE = (
    "this job holds the limit {0!r}, and its step {1!r} asks for {2!r}, which other jobs hold while they wait for "
    "{0!r}. They could wait for each other forever: take limits in one order"
)


def node_limits() -> NodeLimits:
    node_local = current_scheduler().node_local
    return node_local.get(NODE_LIMITS) or node_local.setdefault(NODE_LIMITS, NodeLimits())


def why_unusable(limit: str, kind: str) -> str:
    """Return why no grant could reach a job of this kind; "" if one can."""
    if not awake_servers(key_of_limit(limit).kind).has_workers:
        return f"the limit {limit!r} does not run on this node: add the Limit to the children of its supervisor"
    if not awake_servers(kind).has_workers:
        return f"the limit {limit!r} can only wake the jobs of workers: run the class with zc.Workers(...)"
    return ""


def time_of_ticket(ticket: str) -> int:
    """Return the Unix time in ms at which a job has asked."""
    return int(ticket.partition(".")[0], 16)


class NodeLimits:
    def __init__(self) -> None:
        self._arrivals = count()
        self._inner: dict[str, set[str]] = {}  # by the limit of a job: those of its steps
        self._last_tries: dict[str, tuple[float, float]] = {}  # by limit: the time in s, and the interval in ms

    def new_ticket(self, now_ms: int, job_id: str, attempt: int) -> str:
        return f"{now_ms:012x}.{next(self._arrivals) % 2**32:08x}.{job_id}.{attempt}"

    def check_order(self, outer: str, step: str, inner: str) -> None:
        """Raise UsageError if a job that holds ``outer`` could deadlock with one that this node has run."""
        if inner not in self._inner.get(outer, ()):
            if self._leads_to(inner, outer):
                raise UsageError((AGAIN if inner == outer else CYCLE).format(outer, step, inner))
            self._inner.setdefault(outer, set()).add(inner)

    def _leads_to(self, first: str, last: str) -> bool:
        return first == last or any(self._leads_to(each, last) for each in self._inner.get(first, ()))

    def delay_s(self, limit: str, pace: Pace) -> float:
        """Return how long a try must wait, so that grants which arrive together after an outage begin one by one.

        The shorter of two intervals separates them, because the rate may have been raised meanwhile.
        """
        now_s = current_scheduler().loop.time()
        last_s, interval_ms = self._last_tries.get(limit, (now_s, 0.0))
        paced_s = max(now_s, last_s + min(interval_ms, pace.interval_ms) / 1000 / CATCH_UP)
        self._last_tries[limit] = paced_s, pace.interval_ms
        return paced_s - pace.burst_ms / 1000 - now_s
