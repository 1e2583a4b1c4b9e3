"""Kinds of workers in a cluster, made of the counts of its nodes: see tools/monitoring/worker_counts.py."""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

from zmqcluster.tools.dashboard.view import KindRow

SAMPLES_MAX = 11

Counts = Mapping[str, Any]  # a KindCounts


class KindHistory:
    """The last polls."""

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
