"""Times on a real network of namespaces: calls beside a large message, and the detection of a cut. Needs root on Linux.

    python -m benchmarks.links.slow_network

The tests in tests/netlab assert the order of the same events. The times need an idle machine.
"""

from __future__ import annotations

import statistics
import time

from tests.netlab.test_flow import MBIT_S, SIZE_BYTES, send_bulk
from tests.support.netlab import LabCluster, missing_requirement

CUTS_COUNT = 5


def time_calls() -> None:
    found = send_bulk()
    print(
        f"{SIZE_BYTES / 1e6:.0f} MB at {MBIT_S:.0f} Mbit/s take {found['took_s']:.1f} s; "
        f"the slowest of {found['overtaking_count']} calls beside them takes {found['slowest_s'] * 1000:.0f} ms"
    )


def time_cuts() -> None:
    downs_s, ups_s = [], []
    with LabCluster(4) as cluster:
        for _ in range(CUTS_COUNT):
            cluster.lab.cut("a", "bcd")
            cut_s = time.monotonic()
            cluster.await_views({"a": "", "b": "cd", "c": "bd", "d": "bc"})
            downs_s.append(time.monotonic() - cut_s)
            cluster.lab.heal()
            healed_s = time.monotonic()
            cluster.await_mesh()
            ups_s.append(time.monotonic() - healed_s)
    print(
        f"with a silence of {cluster.silence_s} s, a node is down {statistics.median(downs_s):.2f} s after a cut, "
        f"and up {statistics.median(ups_s):.2f} s after the heal (medians of {CUTS_COUNT})"
    )


if __name__ == "__main__":
    if (reason := missing_requirement()) is not None:
        raise SystemExit(f"no network lab here, {reason}")
    time_calls()
    time_cuts()
