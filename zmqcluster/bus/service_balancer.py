"""The choice of the member of a service that has the least outstanding work.

    probe the member whose turn it is ──it is busy, or silent──> probe some others ──> the shortest expected wait

A caller that makes one request at a time knows nothing of the others' work, so it asks. Unlike a request, a probe can
be given up: a member that is blocked or cut off gets no request while another one answers.
Rules: a member has one probe at a time, which concurrent requests share. A probe that is overdue delays nobody.
Source: the probes of Sparrow and Prequal.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

from zmqcluster.core import Call, current_scheduler
from zmqcluster.ids import Pid

__all__ = ["LOAD", "Balancer"]

LOAD = "load"  # the request of a probe
PROBES_MAX = 8  # for one choice
OVERDUE_S = 0.05
DURATION_S_MIN = 0.001  # assumed for a member that has not measured any


@dataclass(frozen=True, slots=True)
class Load:
    count: int  # of the requests that run or wait
    concurrency: int
    duration_s: float  # of one request


@dataclass(frozen=True, slots=True)
class Probe:
    answer: asyncio.Future[Load | None]  # None: the member cannot be reached
    due_s: float


class Balancer:
    """Chooses members for the requests of one Bus."""

    def __init__(self) -> None:
        self._probes: dict[Pid, Probe] = {}  # those without an answer
        self._outstanding: Counter[Pid] = Counter()

    async def choose(self, members: list[Pid], limit_s: float) -> Pid | None:
        """Return the best of ``members``, the earliest among equals; None if none has answered within ``limit_s``."""
        if len(members) == 1:
            return members[0]
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + limit_s
        members = sorted(members, key=self._is_overdue)
        probes: dict[Pid, Probe] = {}
        for batch in (members[:1], members[1:PROBES_MAX]):
            probes.update({member: self._probe(member) for member in batch})
            for member in batch:
                probe = probes[member]
                patience_s = min(probe.due_s - loop.time(), (deadline_s - loop.time()) / 2)
                if patience_s > 0 and not probe.answer.done():
                    await asyncio.wait([probe.answer], timeout=patience_s)
                if self._expected_waits({member: probe}).get(member) == 0:
                    return member
        unanswered = [probe.answer for probe in probes.values() if not probe.answer.done()]
        if unanswered and not self._expected_waits(probes):
            await asyncio.wait(unanswered, timeout=deadline_s - loop.time(), return_when=asyncio.FIRST_COMPLETED)
        waits_s = self._expected_waits(probes)
        return min(waits_s, key=waits_s.__getitem__, default=None)

    @contextmanager
    def counting(self, member: Pid) -> Iterator[None]:
        """Count a request to ``member`` during the block: the answer to a shared probe does not include it."""
        self._outstanding[member] += 1
        try:
            yield
        finally:
            self._outstanding[member] -= 1
            if not self._outstanding[member]:
                del self._outstanding[member]

    def _expected_waits(self, probes: dict[Pid, Probe]) -> dict[Pid, float]:
        """Return the seconds until a request would begin, for each member that has answered."""
        loads = {member: probe.answer.result() for member, probe in probes.items() if probe.answer.done()}
        waits_s = {}
        for member, load in loads.items():
            if load is not None:
                count = max(load.count, self._outstanding[member])
                ahead_count = max(0, count + 1 - load.concurrency)
                waits_s[member] = ahead_count * max(load.duration_s, DURATION_S_MIN) / load.concurrency
        return waits_s

    def _is_overdue(self, member: Pid) -> bool:
        probe = self._probes.get(member)
        return probe is not None and probe.due_s <= asyncio.get_running_loop().time()

    def _probe(self, member: Pid) -> Probe:
        if member not in self._probes:
            scheduler = current_scheduler()
            call = scheduler.call_internal(member, LOAD, None, None)
            self._probes[member] = Probe(scheduler.loop.create_future(), scheduler.loop.time() + OVERDUE_S)
            call.add_done_callback(partial(self._on_answer, member))
        return self._probes[member]

    def _on_answer(self, member: Pid, call: Call) -> None:
        answer = self._probes.pop(member).answer
        if call.cancelled() or call.exception() is not None:
            answer.set_result(None)
        else:
            answer.set_result(Load(*call.result()))
