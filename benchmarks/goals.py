"""Baseline goal: limits for the figures that do not depend on the speed of the machine, or have no peer."""

from __future__ import annotations

from benchmarks.harness.contender import serve
from benchmarks.plan import AGES, BACKLOGS, BUSY, CRASH_GOALS, GROWTH, HANDLER_GOALS, MEASURES, PACING_GOALS, STORES

INDEX_GOALS = {
    "backfill_memory": 1.5,
    "backfill_share": 0.5,
    "find_growth": 2.0,
    "find_plain": 5.0,
    "moved": 1.0,
}
MACHINE_GOALS = {  # for the two cores of the recorded runs
    "bus.crowd_idle_cpu": 4.2,
    "bus.crowd_script_cpu_ms": 278.0,
    **CRASH_GOALS,
    "queues.postgres_enqueue_many": 63_000.0,
    "queues.sqlite_drain_10": 41_000.0,
    "queues.sqlite_enqueue_many": 104_000.0,
}
FIXED_GOALS = {
    **MACHINE_GOALS,
    **{f"index.{name}_{store}": goal for name, goal in INDEX_GOALS.items() for store in STORES},
    **{name: 1.5 for names in GROWTH.values() for name in names},
    **{name: 1.25 for names in BACKLOGS.values() for name in names},  # noise, and caches that fill
    "collector.cpu": 1.1,
    "collector.memory": 1.5,
    "commit.lone_send_postgres": 1.0,
    "commit.lone_send_sqlite": 1.0,
    "detect.sigstop_over_timeout": 1.10,
    "follow.latency_calls": 3.0,
    "follow.many_logs_mb": 200.0,
    "follow.one_log_mb": 200.0,
    **HANDLER_GOALS,
    "index.find_thread_sqlite": INDEX_GOALS["find_plain"],
    "index.unmoved_sqlite": 1.1,
    "jobs.signal_commits": 4.0,
    "jobs.waiting_cpu": 1.0,
    **dict.fromkeys(BUSY, 0.9),
    "limits.small_tenant": 2.0,
    "names.idle_bytes": 1_000.0,
    "otp.memory_100k_servers_mb": 60.0,
    "otp.reply_among_200k": 10.0,
    "overload.goodput_10x": 0.9,
    "overload.starts_10x": 0.8,
    "overload.starts_10x_shards": 0.8,
    **PACING_GOALS,
    **dict.fromkeys(AGES, 100.0),
    **{f"queues.{store}_many_memory": 1.25 for store in STORES},  # a chunk in flight, and the list that grows
    "routing.listeners": 10.0,
    "routing.subscriptions": 1.3,
    "strong.idle_messages": 10.0,
    "strong.takeover_leases": 1.25,
    "using.handler_commits": 10.0,
    "workers.change_handles": 1.25,
    "workers.read_calls": 2.5,
    "workers.read_calls_shards": 2.5,
}

if __name__ == "__main__":
    serve({each.request: lambda each=each: {name: FIXED_GOALS[name] for name in each.figures()} for each in MEASURES})
