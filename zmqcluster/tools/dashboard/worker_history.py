"""The recent calls and the kinds of workers in a cluster, computed from the cumulative counters of its nodes.

It has no clock and no I/O.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from zmqcluster.core import CALL_DURATIONS_S
from zmqcluster.tools.dashboard.view import UNTYPED, CallRow, KindRow
from zmqcluster.tools.monitoring.inspect import CallInfo

SPAN_MS = 60_000  # of the samples of calls
FAILURES = ("error", "exited", "noproc", "noconnection")
CallCounts = dict[str, CallInfo]  # by method

SAMPLES_MAX = 11  # of the counts of kinds

Counts = Mapping[str, Any]  # the fields of a KindCounts


# --- calls


@dataclass(slots=True)
class _Sum:
    count: int = 0
    timeouts: int = 0
    failed: int = 0
    durations: Counter[float] = field(default_factory=Counter)

    def add(self, now: CallInfo, before: CallInfo | None) -> None:
        outcomes = Counter(now.outcomes)
        durations = Counter(now.durations)
        if before is not None:
            outcomes.subtract(before.outcomes)
            durations.subtract(before.durations)
        self.count += outcomes.total()
        self.timeouts += outcomes["timeout"]
        self.failed += sum(outcomes[each] for each in FAILURES)
        self.durations.update(durations)


class CallHistory:
    """The samples of the last minute of the call counters, for each incarnation of a node."""

    def __init__(self) -> None:
        self._nodes: dict[tuple[str, int], deque[tuple[int, CallCounts]]] = {}  # by name and incarnation

    def add(self, at_ms: int, calls: Mapping[tuple[str, int], Sequence[CallInfo]]) -> None:
        """Add the counters reported at ``at_ms``. A node that did not respond keeps its samples of the last minute."""
        for key, infos in calls.items():
            self._nodes.setdefault(key, deque()).append((at_ms, {info.method: info for info in infos}))
        for key, samples in list(self._nodes.items()):
            while samples and at_ms - samples[0][0] > SPAN_MS:
                samples.popleft()
            if not samples:
                del self._nodes[key]

    def rows(self) -> list[CallRow]:
        """Return the methods that were called, those with the most timeouts and failures first, then the slowest."""
        sums: dict[str, _Sum] = {}
        span_ms = 0
        for samples in self._nodes.values():
            (first_ms, first), (last_ms, last) = samples[0], samples[-1]
            span_ms = max(span_ms, last_ms - first_ms)
            for method, info in last.items():
                sums.setdefault(method, _Sum()).add(info, first.get(method))
        called = [(method, sum) for method, sum in sums.items() if sum.count > 0 and span_ms]
        called.sort(
            key=lambda each: (-each[1].timeouts, -each[1].failed, -_quantile(each[1].durations, 0.99), -each[1].count)
        )
        return [_row(method, sum, span_ms / 1000) for method, sum in called]


def _row(method: str, sum: _Sum, span_s: float) -> CallRow:
    name = UNTYPED if method == "handle_call" else method.rpartition(":")[2]
    p50, p99 = (_text(_quantile(sum.durations, part)) for part in (0.5, 0.99))
    return CallRow(name, sum.count, sum.count / span_s, sum.timeouts, p50, p99, sum.failed)


def _quantile(durations: Counter[float], part: float) -> float:
    """Return the limit in seconds below which ``part`` of the calls were; 0: none was timed."""
    left = durations.total() * part
    for limit_s in sorted(durations):
        left -= durations[limit_s]
        if left <= 0 and durations.total():
            return limit_s
    return 0.0


def _text(limit_s: float) -> str:
    if not limit_s:
        return ""
    is_above = math.isinf(limit_s)
    seconds = CALL_DURATIONS_S[-1] if is_above else limit_s
    number, unit = (seconds, "s") if seconds >= 1 else (1000 * seconds, "ms")
    return f"{'> ' if is_above else ''}{float(f'{number:.2g}'):g} {unit}"


# --- kinds of workers


class KindHistory:
    """The counts of each kind in the last polls: see tools/monitoring/worker_counts.py."""

    def __init__(self) -> None:
        self._polls: deque[tuple[int, dict[str, dict[str, Counts]]]] = deque(maxlen=SAMPLES_MAX)  # by kind and node

    def add(self, clock_ms: int, answers: Mapping[str, Mapping[str, Any]]) -> None:
        """Add the answer of each node to the request "store"."""
        kinds: dict[str, dict[str, Counts]] = {}
        for node, answer in answers.items():
            for counts in answer["kinds"]:
                kinds.setdefault(counts["kind"], {})[node] = counts
        self._polls.append((clock_ms, kinds))

    def rows(self, short: Callable[[str], str]) -> list[KindRow]:
        """Return a row for each kind. ``short`` returns the name of a node on the page."""
        kinds = self._polls[-1][1] if self._polls else {}
        return [self._row(kind, kinds[kind], short) for kind in sorted(kinds)]

    def _row(self, kind: str, nodes: dict[str, Counts], short: Callable[[str], str]) -> KindRow:
        def by_node(name: str) -> dict[str, int]:
            return {short(node): counts[name] for node, counts in nodes.items()}

        first = next(iter(nodes.values()))
        heard = {short(peer): n for each in nodes.values() for peer, n in each["differing"].items() if n is not None}
        return KindRow(
            kind,
            first["scope"],
            first["server"],
            list(dict.fromkeys(count for each in nodes.values() for count in (*each["former"], each["in_use"]))),
            dict(sorted({**heard, **by_node("configured")}.items())),
            by_node("shards"),
            by_node("awake"),
            sorted({each["max_awake"] for each in nodes.values()} - {None}),
            sum(self._evicted_per_s(kind, node) for node in nodes),
        )

    def _evicted_per_s(self, kind: str, node: str) -> float:
        then = [(ms, kinds[kind][node]["evicted"]) for ms, kinds in self._polls if node in kinds.get(kind, ())]
        (first_ms, first), (last_ms, last) = then[0], then[-1]
        return float(1000 * max(0, last - first) / max(1, last_ms - first_ms))  # a restart resets the count
