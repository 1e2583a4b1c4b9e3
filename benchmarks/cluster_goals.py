"""Goals for figures of a cluster that no peer measures in the same way."""

from __future__ import annotations

from benchmarks.contender import serve

GOALS = {
    "children.collector_ms": 15.0,
    "children.ensure": 15_000.0,
    "children.failover_5000_ms": 400.0,
    "detect.kill9_ms": 20.0,
    "detect.sigstop_over_timeout": 1.10,
    "join.static_ms": 300.0,
    "join.local_ms": 300.0,
    "join.multicast_3_ms": 300.0,
    "join.multicast_10_ms": 800.0,
    "join.dns_ms": 1_300.0,  # a second until the next search, and 0.3
    "link.idle_cpu_share": 0.01,
    "mesh.20_ms": 700.0,
    "names.register": 150_000.0,
    "names.join_100k_ms": 500.0,
    "names.idle_bytes": 1_000.0,
    "simulation.five_idle": 500.0,
    "start.import_ms": 100.0,
    "strong.register": 5_000.0,
    "strong.register_p50_ms": 1.0,
    "strong.locate_p50_ms": 0.5,
    "strong.takeover_ms": 100.0,
    "strong.takeover_leases": 1.25,
    "strong.idle_messages": 10.0,
}
TOGETHER = {  # figures that one request gives
    "names.visible": {"names.visible_p50_ms": 1.5, "names.visible_p99_ms": 5.0},
    "children.failover": {"children.failover_running_ms": 100.0, "children.failover_callable_ms": 150.0},
}

if __name__ == "__main__":
    alone = {name: {name: value} for name, value in GOALS.items()}
    serve({name: lambda figures=figures: figures for name, figures in (alone | TOGETHER).items()})  # type: ignore[misc]
