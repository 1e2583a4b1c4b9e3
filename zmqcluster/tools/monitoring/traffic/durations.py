"""``Durations``: how long the requests of one service take, from the histograms of its servers."""

from __future__ import annotations

from itertools import accumulate

from zmqcluster.core import REQUEST_DURATIONS_S
from zmqcluster.tools.monitoring.traffic.details import ServerDetails

__all__ = ["Durations"]


class Durations:
    """The sums of all servers, now and in an earlier snapshot."""

    def __init__(self) -> None:
        self._now: list[ServerDetails] = []
        self._earlier: list[ServerDetails] = []

    def add(self, server: ServerDetails) -> None:
        self._now.append(server)

    def add_earlier(self, server: ServerDetails) -> None:
        self._earlier.append(server)

    def mean_and_p99_s(self) -> tuple[float | None, float | None]:
        """Of the requests that have ended between the snapshots. If there are none, or a server has stopped, of all."""
        buckets, total_s = _sum(self._now)
        earlier_buckets, earlier_s = _sum(self._earlier)
        new = [now - earlier for now, earlier in zip(buckets, earlier_buckets, strict=True)]
        if any(new) and min(new) >= 0:
            buckets = new
            total_s -= earlier_s
        count = sum(buckets)
        if count == 0:
            return None, None
        bucket = next(index for index, faster in enumerate(accumulate(buckets)) if faster >= 0.99 * count)
        is_bounded = bucket < len(REQUEST_DURATIONS_S)
        return total_s / count, REQUEST_DURATIONS_S[bucket] if is_bounded else None


def _sum(servers: list[ServerDetails]) -> tuple[list[int], float]:
    buckets = [sum(each.buckets[index] for each in servers) for index in range(len(REQUEST_DURATIONS_S) + 1)]
    return buckets, sum(each.total_s for each in servers)
