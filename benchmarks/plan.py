"""Benchmark plan: the rows, their baselines, and the floors and goals of their ratios.

A floor guards against regression, and comes from measurements: see floors.py. A goal is an ambition, and may be missed.
This file imports nothing of the package, because figures.py reads it also where the benchmarks refuse to run.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

RATE, TIME, SIZE = "rate", "time", "size"  # of a rate more is better, of times and sizes less


@dataclass(frozen=True, slots=True)
class Measure:
    """One request to the contenders. Its figures have names of their own: p50 and p99 come of the same calls."""

    request: str
    kind: str
    unit: str
    baselines: tuple[str, ...]
    names: tuple[str, ...] = ()  # of its figures, where not the request itself
    needs: str = ""  # a program or a package; without it the row is left out
    fresh: bool = False  # each round in new processes: memory that was freed and taken again would not be seen
    row_s: float = 0.0  # for a slow row that is too noisy with few rounds: so long it may take
    like: str = ""  # the family whose baselines it has, with the same names of figures there

    def figure_of_baseline(self, figure: str) -> str:
        """Return the name that a baseline has for the request or for one of the figures."""
        return f"{self.like}.{figure.partition('.')[2]}" if self.like else figure

    def figures(self) -> tuple[str, ...]:
        return self.names or (self.request,)

    def kind_of(self, figure: str) -> str:
        """A measure of a rate may also report times and memory, whose names end with their unit."""
        if figure.endswith("_us"):
            return TIME
        if figure.endswith("_memory_mb"):
            return SIZE
        return self.kind

    def unit_of(self, figure: str) -> str:
        if figure.endswith("_us"):
            return "us"
        if figure.endswith("_cpu_ms"):
            return "ms"
        if figure.endswith("_memory_mb"):
            return "MB"
        return self.unit


QUEUE = ("asyncio_queue", "beam")
ACTORS = (*QUEUE, "casty")
MACHINE = ("queue_calls",)  # for a row that nothing else measures in the same way
CALLS = ("link.call_p50_us", "link.call_p99_us")

MEASURES = [
    Measure("local.burst", RATE, "messages/s", (*QUEUE, "bare_loop")),
    Measure("local.ping_pong", RATE, "round trips/s", (*QUEUE, "bare_loop")),
    Measure("local.call", RATE, "calls/s", ACTORS),
    Measure("local.call_100", RATE, "calls/s", ACTORS),
    Measure("local.cast", RATE, "casts/s", (*ACTORS, "bare_loop")),
    Measure("local.spawn", RATE, "processes/s", QUEUE),
    Measure("local.memory_coroutine", SIZE, "bytes", QUEUE, fresh=True),
    Measure("local.memory_server", SIZE, "bytes", QUEUE, fresh=True),
    Measure("local.timer_lateness_flood_ms", TIME, "ms", QUEUE),
    Measure(
        "link.one_way", RATE, "messages/s", ("zmq_asyncio", "zmq_blocking", "zmq_blocking_batched", "beam", "nats")
    ),
    Measure("link.call", TIME, "us", ("epoll_echo", "raw_echo", "zmq_asyncio", "beam", "nats"), names=CALLS),
    Measure("link.call_100", RATE, "calls/s", ("zmq_asyncio", "beam", "nats")),
    Measure("link.payload_64k", RATE, "MB/s", ("zmq_blocking", "beam")),
    Measure("link.payload_1m", RATE, "MB/s", ("zmq_blocking", "beam")),
]

DIRECT_CALLS = ("direct.call_p50_us", "direct.call_p99_us")

MEASURES += [  # with direct_ipc
    Measure("direct.one_way", RATE, "messages/s", ("beam",), like="link"),
    Measure("direct.call", TIME, "us", ("epoll_echo", "beam"), names=DIRECT_CALLS, like="link"),
    Measure("direct.call_100", RATE, "calls/s", ("beam",), like="link"),
    Measure("direct.payload_1m", RATE, "MB/s", ("zmq_blocking", "beam"), like="link"),
    Measure("direct.spawn_awaited", RATE, "processes/s", ("beam",), like="remote"),
]

MEASURES += [  # as between two hosts: what encryption costs
    Measure("tcp.one_way", RATE, "messages/s", ("plain",)),
    Measure("tcp.call", TIME, "us", ("plain",), names=("tcp.call_p50_us", "tcp.call_p99_us")),
    Measure("tcp.call_100", RATE, "calls/s", ("plain",)),
    Measure("tcp.payload_1m", RATE, "MB/s", ("plain",)),
]

BROADCASTERS = ("nats", "redis", "pyzmq")

MEASURES += [  # a user's dataclass over encrypted TCP, from asyncio tasks. The first round of a row starts its nodes
    Measure("pubsub.broadcast", RATE, "messages/s", ("casts", *BROADCASTERS), row_s=20.0),
    Measure("pubsub.broadcast_4", RATE, "deliveries/s", BROADCASTERS, row_s=20.0),
    Measure("pubsub.pattern", RATE, "messages/s", ("plain_topic",), row_s=10.0),
    Measure("genserver.one_way", RATE, "messages/s", ("beam_tls",), row_s=10.0),
    Measure("genserver.call_100", RATE, "calls/s", ("beam_tls",), row_s=10.0),
    Measure("genserver.pick", RATE, "calls/s", ("pid",), row_s=10.0),
    Measure("genserver.array_4m", RATE, "MB/s", ("bytes",), row_s=10.0),
    Measure("codec.dataclass_us", TIME, "us", ("msgspec",)),
    Measure("codec.payment_us", TIME, "us", ("msgspec",)),
    Measure("codec.pydantic_us", TIME, "us", ("pydantic",)),
    Measure("codec.array_us", TIME, "us", ("bytes",)),
]

BROKERLESS = ("zenoh", "pyzmq")
WITH_REQUESTS = ("nats", "zenoh")
LIMIT = "no_bus"
DIRECT_IPC = "direct_ipc"
WITH_DIRECT_IPC = (  # the rows of the README's chart, except for the encrypted ones, whose links use TCP
    *("bursts", "bursts_queue", "bursts_latest", "steady", "frames", "flood"),
    *("request", "request_100", "script", "idle"),
)
WITH_PYZMQ_LOOP = (  # the rows with an AsyncBus, except for stream_tokens, where the baseline pyzmq has an event loop
    *("bursts", "bursts_bystanders", "bursts_queue", "bursts_latest", "steady", "steady_bystanders", "direct_steady"),
    *("frames", "frames_4", "views", "views_4", "request", "request_100", "request_100_servers"),
    *("stream_async", "stream_method", "tcp_bursts", "tcp_frames", "tcp_request_100"),
)
COSTS = ("cpu_us", "p50_us", "p99_us")
CPU_GOALS = {  # on one host, over the better of BROKERLESS
    "bursts": 0.75,
    "bursts_bystanders": 0.75,
    "bursts_blocking": 0.65,
    "bursts_queue": 0.9,
    "bursts_latest": 0.9,
    "steady": 1.45,
    "steady_bystanders": 1.45,
    "steady_blocking": 1.45,
    "frames": 0.8,
    "frames_4": 0.5,
    "direct_steady": 1.1,
}
FLOOD_GOALS = {"flood": 2, "flood_dicts": 1.7, "flood_bytes": 1.7}  # likewise, of rates
PIPELINE_GOALS = {  # over pyzmq
    "pipeline": 1.8,
    "pipeline_queue": 1.3,
    "pipeline_slow": 0.95,
    "pipeline_large": 0.95,
    "pipeline_plain": 0.95,
    "pipeline_distant_queue": 0.7,  # nine tenths of what 0.9.0 reaches with its window of 8 MiB
}
COMPUTING_GOALS = {"computing": 2, "computing_queue": 2, "computing_waiting": 2}  # of the median latency, over pyzmq
PIPELINES = (*PIPELINE_GOALS, "pipeline_distant")
STREAM_GOALS = {"stream": 0.7, "stream_async": 0.85, "stream_tokens": 1}  # of CPU time, over pyzmq
VIEW_GOALS = {"views": 0.6, "views_4": 0.3}  # of CPU time, over pyzmq
REQUEST_GOALS = {"request_100": 6, "request_100_servers": 4}  # over the better of WITH_REQUESTS
WITH_LIMIT = dict.fromkeys(("bursts", "bursts_blocking", "direct_steady", "frames", "frames_4"), (*BROKERLESS, LIMIT))


def shape(
    name: str, baselines: tuple[str, ...], figures: tuple[str, ...] = COSTS, kind: str = TIME, unit: str = "us"
) -> Measure:
    names = tuple(f"bus.{name}_{figure}" for figure in figures)
    if name in WITH_PYZMQ_LOOP:
        baselines = (*baselines, "pyzmq_loop")
    if name in WITH_DIRECT_IPC:
        baselines = (*baselines, DIRECT_IPC)
    return Measure(f"bus.{name}", kind, unit, baselines, names, needs="Linux", row_s=20.0)


def idle_shape(name: str, baseline: str, figures: tuple[str, ...]) -> Measure:
    """Such a row has fresh contenders, so that its many programs have ended before the next row begins."""
    return replace(shape(name, (baseline,), figures, unit="% of a core"), fresh=True)


MEASURES += [  # Bus and AsyncBus; bus/driver.py has the loads
    *(shape(name, WITH_LIMIT.get(name, BROKERLESS)) for name in CPU_GOALS),
    *(shape(name, ("pyzmq",), ("p50_us", "p99_us")) for name in COMPUTING_GOALS),
    *(shape(name, (*BROKERLESS, "iceoryx2")) for name in VIEW_GOALS),
    *(shape(name, BROKERLESS, ("rate",), RATE, "messages/s") for name in FLOOD_GOALS),
    *(shape(name, ("pyzmq",), ("rate",), RATE, "messages/s") for name in PIPELINES),
    shape("request_100", (*WITH_REQUESTS, "pyzmq", LIMIT), ("rate", *COSTS), RATE, "requests/s"),
    shape("request_100_servers", (*WITH_REQUESTS, "pyzmq"), ("rate", *COSTS), RATE, "requests/s"),
    shape("request", (*WITH_REQUESTS, "pyzmq")),
    shape("request_thread", (*WITH_REQUESTS, "pyzmq")),
    shape("stream", BROKERLESS),
    shape("stream_short", BROKERLESS),
    *(shape(name, ("pyzmq",)) for name in ("stream_async", "stream_method", "stream_large", "stream_frames")),
    shape("stream_tokens", ("pyzmq",), ("cpu_us",)),
    *(shape(name, ("pyzmq",)) for name in ("tcp_stream", "tcp_stream_large")),
    shape("tcp_bursts", BROKERLESS),
    shape("tcp_frames", BROKERLESS),
    shape("tcp_request_100", (*WITH_REQUESTS, "pyzmq"), ("rate", *COSTS), RATE, "requests/s"),
    shape("script", ("nats", *BROKERLESS, LIMIT), ("cpu_ms", "elapsed_ms"), unit="ms"),
    idle_shape("idle", "zenoh", ("cpu",)),
    idle_shape("crowd", "goal", ("idle_cpu", "script_cpu_ms")),
]

HANDLER_GOALS = {  # a receiver's CPU time, over that of a loop over a subscription, or of an async service
    "handlers.on": 1.4,
    "handlers.on_async": 1.4,
    "handlers.on_method": 2.0,
    "handlers.serve_method": 1.0,
    "handlers.proxy": 1.1,  # that of both programs, over ``request``
    "handlers.proxy_keyword": 1.1,
}

MEASURES += [Measure(name, TIME, "x", ("goal",), row_s=15.0) for name in HANDLER_GOALS]

CRASH_GOALS = dict.fromkeys(("crashes.handle", "crashes.init", "crashes.singleton"), 5_000.0)

MEASURES += [Measure(name, RATE, "messages/s", ("goal",)) for name in CRASH_GOALS]

PACING_GOALS = {"pacing.beside_viewer": 0.97, "pacing.beside_unread": 0.97, "pacing.late_workers": 1.2}

MEASURES += [
    Measure("pacing.beside_viewer", RATE, "x", ("goal",), row_s=15.0),
    Measure("pacing.beside_unread", RATE, "x", ("goal",), row_s=15.0),
    Measure("pacing.late_workers", TIME, "x", ("goal",)),
]

AGES = ("routing.age_ms", "routing.age_later_ms")

MEASURES += [  # with routed=True
    Measure("routing.age", TIME, "ms", ("goal",), names=AGES),
    Measure("routing.listeners", TIME, "round trips", ("goal",)),
    Measure("routing.subscriptions", TIME, "x", ("goal",)),
]

MEASURES += [  # end to end, without loss
    Measure("gateway.forward", RATE, "messages/s", ("pyzmq",), row_s=15.0),
]

MEASURES += [  # in the web server's process
    Measure("events.token_cpu_us", TIME, "us", ("plain_response",), needs="fastapi", row_s=15.0),
]

WAITS = ("balancing.wait_mean_ms", "balancing.wait_p99_ms")

MEASURES += [  # for a free server of a service
    Measure("balancing.wait", TIME, "ms", ("pyzmq",), names=WAITS, fresh=True),
]

MEASURES += [  # a client over tcp. dial_back: with a connection in each direction
    Measure("client.call", RATE, "calls/s", ("dial_back",)),
    Measure("client.call_100", RATE, "calls/s", ("dial_back",)),
    Measure("client.cast", RATE, "messages/s", ("dial_back",)),
    Measure("client.stream", RATE, "items/s", ("dial_back",)),
]

UVLOOP_CALLS = ("uvloop.call_p50_us", "uvloop.call_p99_us")

MEASURES += [  # what uvloop is good for, on which the others run where it is installed, as programs do
    Measure("uvloop.call", TIME, "us", ("asyncio",), names=UVLOOP_CALLS, needs="uvloop"),
]

MEASURES += [  # sleeping: busy_poll=False
    Measure("polling.call", TIME, "us", ("sleeping",), names=("polling.call_p50_us", "polling.call_p99_us")),
]

MEASURES += [
    Measure("start.import_ms", TIME, "ms", MACHINE),
]

MEASURES += [
    Measure("otp.start_stop", RATE, "servers/s", MACHINE),
    Measure("otp.supervisor_start", RATE, "children/s", MACHINE),
    Measure("otp.supervisor_restart_2000_ms", TIME, "ms", MACHINE),
    Measure("otp.monitor_demonitor", RATE, "pairs/s", MACHINE),
    Measure("otp.registry_register", RATE, "keys/s", MACHINE),
    Measure("otp.registry_lookup", RATE, "lookups/s", MACHINE),
    Measure("otp.reply_among_200k", TIME, "x", ("goal",)),
    Measure("otp.task_among_200k_ms", TIME, "ms", MACHINE),
    Measure("otp.memory_100k_servers_mb", SIZE, "MB", ("goal",), fresh=True),
]

MEASURES += [
    Measure("groups.broadcast_1000", RATE, "deliveries/s", ("beam",)),
]

MEASURES += [
    Measure("remote.spawn", RATE, "processes/s", ("beam",)),  # one process starts them all, and has their pids
    Measure("remote.spawn_awaited", RATE, "processes/s", ("beam", "epoll_echo")),  # ... each before it starts the next
    Measure("remote.spawn_100", RATE, "processes/s", ("beam",)),  # 100 processes do so
    Measure("remote.erpc_call", RATE, "calls/s", ("beam",)),
]

MEASURES += [
    Measure("detect.kill9_ms", TIME, "ms", ("beam",)),
    Measure("detect.sigstop_over_timeout", TIME, "x", ("goal",)),
    Measure("link.idle_cpu_share", TIME, "of a core", MACHINE),
    Measure("mesh.20_ms", TIME, "ms", ("beam",)),
]

MEASURES += [  # from the start of the nodes, all at once, until the last one has joined the others
    Measure("join.static_ms", TIME, "ms", MACHINE),
    Measure("join.local_ms", TIME, "ms", MACHINE),
    Measure("join.multicast_10_ms", TIME, "ms", MACHINE),
    Measure("join.dns_after_poll_ms", TIME, "ms", MACHINE),  # without the interval between two searches
]

MEASURES += [  # of two processes over one, by a pool that computes
    Measure("processes.gain", RATE, "x", ("plain_loops",)),
]

MEASURES += [
    Measure("names.register", RATE, "names/s", MACHINE),
    Measure("names.visible", TIME, "ms", MACHINE, names=("names.visible_p50_ms", "names.visible_p99_ms")),
    Measure("names.join_100k_ms", TIME, "ms", MACHINE),
    Measure("names.idle_bytes", SIZE, "bytes/s", ("goal",)),
]

MEASURES += [  # beam: the module global, which has no lookup by a majority, no standby and no lease
    Measure("strong.register", RATE, "names/s", (*MACHINE, "beam")),
    Measure("strong.register_p50_ms", TIME, "ms", ("beam",)),
    Measure("strong.locate_p50_ms", TIME, "ms", MACHINE),
    Measure("strong.takeover_ms", TIME, "ms", MACHINE),
    Measure("strong.takeover_leases", TIME, "leases", ("goal",)),
    Measure("strong.idle_messages", SIZE, "messages/s", ("goal",)),
]

FAILOVER = ("children.failover_running_ms", "children.failover_callable_ms")

MEASURES += [
    Measure("children.ensure", RATE, "children/s", MACHINE, fresh=True),
    Measure("children.failover", TIME, "ms", MACHINE, names=FAILOVER, fresh=True),
    Measure("children.failover_5000_ms", TIME, "ms", MACHINE, fresh=True),
    Measure("children.collector_ms", TIME, "ms", MACHINE, fresh=True),
]

MEASURES += [  # plain: a loop that commits the same rows, 1,000 at a time; for a take-over, workers that are not saved
    Measure("durable.sqlite", RATE, "changes/s", ("plain",)),
    Measure("durable.postgres", RATE, "changes/s", ("plain",), needs="initdb"),
    Measure("durable.takeover_ms", TIME, "ms", ("plain",), row_s=15.0),
]

MEASURES += [  # casty: an actor by its key; beam: a gen_server by its name in the module global
    Measure("workers.call", RATE, "calls/s", ("beam", "casty")),
    Measure("workers.call_task", RATE, "calls/s", ("casty",)),
    Measure("workers.read_calls", TIME, "x", ("goal",)),  # over a plain local call
    Measure("workers.read_calls_shards", TIME, "x", ("goal",)),
    Measure("workers.change_handles", TIME, "x", ("goal",)),  # over a change by handle
    Measure("workers.failover_ms", TIME, "ms", MACHINE, row_s=10.0),
]

GROWTH = {  # each cost with 1,000,000 items over that with 10
    f"commit.{name}": tuple(f"commit.{name}_{cost}" for cost in ("time", "written", "memory"))
    for name in ("append", "read", "start", "failover")
}

MEASURES += [Measure(request, SIZE, "x", ("goal",), names=names, row_s=8.0) for request, names in GROWTH.items()]

MEASURES += [  # plain: a loop that commits the same rows; changes: 1,000 workers that send nothing
    Measure("commit.appends_sqlite", RATE, "appends/s", ("plain", "changes")),
    Measure("commit.appends_postgres", RATE, "appends/s", ("plain", "changes"), needs="initdb"),
    Measure("commit.transfers_2_sqlite", RATE, "transfers/s", ("changes", "plain")),
    Measure("commit.transfers_2_postgres", RATE, "transfers/s", ("changes", "plain", "dbos"), needs="initdb"),
    Measure("commit.transfers_1000_sqlite", RATE, "transfers/s", ("changes", "plain")),
    Measure("commit.transfers_1000_postgres", RATE, "transfers/s", ("changes", "plain"), needs="initdb"),
    Measure("commit.lone_send_sqlite", TIME, "x", ("goal",)),  # over three commits and two remote calls
    Measure("commit.lone_send_postgres", TIME, "x", ("goal",), needs="initdb"),
]

MEASURES += [  # from the commit of a user's transaction to the handler
    Measure("using.handler_ms", TIME, "ms", ("dbos",), needs="initdb"),
    Measure("using.handler_commits", TIME, "x", ("goal",), needs="initdb"),
]

STORES = {"sqlite": "", "postgres": "initdb"}  # with what each needs

SYNCED_BROKERS = ("jetstream", "redis")
BROKERS = (*SYNCED_BROKERS, "jetstream_default", "redis_default")
QUEUE_RATES = ("enqueue", "drain", "enqueue_100")
QUEUE_GOALS = {  # of stored queues, over the better of SYNCED_BROKERS
    "sqlite": {"enqueue": 1, "drain": 1.5, "wake_us": 1.5, "enqueue_100": 2},
    "postgres": {"enqueue": 0.65, "drain": 0.7, "wake_us": 2.3, "enqueue_100": 1.5},
}
QUEUE_LIBRARIES = ("huey", "dramatiq", "pgqueuer")
GROWTH_CHANGE_MAX = 0.2  # of any figure of a stored queue, in a full store
GROWTH_GOALS: dict[str, float] = {}

for store, needs in STORES.items():
    pgqueuer = ("pgqueuer",) if store == "postgres" else ()
    baselines = (*BROKERS, "dramatiq", *(pgqueuer or ["huey"]))
    names = tuple(f"queues.{store}_{figure}" for figure in QUEUE_GOALS[store])
    queue_rate = partial(Measure, kind=RATE, unit="messages/s", needs=needs, fresh=True)
    MEASURES += [
        queue_rate(f"queues.{store}", baselines=baselines, names=names, row_s=300.0),
        queue_rate(f"queues.{store}_drain_10", baselines=pgqueuer or ("goal",), row_s=60.0),
        queue_rate(f"queues.{store}_enqueue_many", baselines=("redis", *pgqueuer, "goal"), row_s=60.0),
        Measure(f"queues.{store}_many_memory", SIZE, "x", ("goal",), needs=needs, fresh=True),
    ]
    for request in (f"growth.{store}_waiting", f"growth.{store}_delayed"):
        goals = {f"{request}_{figure}": 1 - GROWTH_CHANGE_MAX for figure in QUEUE_RATES}
        goals |= {f"{request}_{figure}": 1 + GROWTH_CHANGE_MAX for figure in ("wake_us", "memory_mb")}
        MEASURES += [queue_rate(request, baselines=("empty_store",), names=tuple(goals), row_s=150.0)]
        GROWTH_GOALS |= goals

LAYER_GOALS = {"group_100": 1.0, "burst": 0.2, "steady": 1.5, "join": 0.25}  # of Django Channels

MEASURES += [
    Measure(f"channels.{name}_cpu_us", TIME, "us", ("redis",), needs="Linux", row_s=15.0) for name in LAYER_GOALS
]

MEASURES += [  # such a change writes no entry, so one store is enough
    Measure("index.unmoved_sqlite", TIME, "x", ("goal",)),
]

for store, needs in STORES.items():
    finds = (f"index.find_growth_{store}", f"index.find_plain_{store}")
    finds += ("index.find_thread_sqlite",) if store == "sqlite" else ()
    MEASURES += [
        Measure(f"index.moved_{store}", TIME, "x", ("goal",), needs=needs),
        Measure(f"index.backfill_rate_{store}", RATE, "states/s", MACHINE, needs=needs),
        Measure(f"index.backfill_share_{store}", RATE, "x", ("goal",), needs=needs),
        Measure(f"index.backfill_memory_{store}", SIZE, "x", ("goal",), needs=needs),
        Measure(f"index.find_{store}", TIME, "x", ("goal",), names=finds, needs=needs, row_s=120.0),  # with the filling
    ]

MEASURES += [  # durable: the row durable.takeover_ms, measured again beside this one
    Measure("jobs.three_steps_postgres", RATE, "jobs/s", ("dbos",), needs="initdb"),
    Measure("jobs.takeover_ms", TIME, "ms", ("durable",), row_s=15.0, like="durable"),
    Measure("jobs.signal_ms", TIME, "ms", ("dbos",), needs="initdb"),
    Measure("jobs.signal_commits", TIME, "x", ("goal",), needs="initdb"),
    Measure("jobs.waiting_cpu", SIZE, "% of a core", ("goal",), needs="initdb"),
    Measure("jobs.repair", RATE, "jobs/s", MACHINE, needs="initdb"),
]

LIMITED = ("jobs", "steps_asleep")
QUEUES, BUSY = (tuple(f"limits.{row}_{each}" for each in LIMITED) for row in ("queue", "busy"))
BACKLOGS = {name: (f"{name}_grant", f"{name}_memory") for name in ("limits.one_group", "limits.many_groups")}

MEASURES += [
    Measure("limits.queue", RATE, "jobs/s", ("dbos", "no_limit", "store_alone"), names=QUEUES, needs="initdb"),
    Measure("limits.busy", RATE, "x", ("goal", "no_limit"), names=BUSY, needs="initdb"),
    *(Measure(name, SIZE, "x", ("goal",), names=names, needs="initdb", fresh=True) for name, names in BACKLOGS.items()),
    Measure("limits.small_tenant", TIME, "grants", ("goal",), needs="initdb"),
]

MEASURES += [  # from a client process, on PostgreSQL
    Measure("served.changes", RATE, "changes/s", ("restate",), needs="initdb", row_s=15.0),
    Measure("served.transfers", RATE, "transfers/s", ("restate", "dbos"), needs="initdb", row_s=25.0),
    Measure("served.jobs", RATE, "jobs/s", ("restate", "dbos"), needs="initdb", row_s=25.0),
    Measure("served.lone_job_ms", TIME, "ms", ("restate",), needs="initdb", row_s=10.0),
]

MEASURES += [  # empty tasks of Django on PostgreSQL, ten at once
    Measure("tasks.backlog", RATE, "tasks/s", ("celery", "procrastinate"), needs="initdb"),
    Measure("tasks.lone_ms", TIME, "ms", ("celery", "procrastinate"), needs="initdb"),
]

MEASURES += [
    Measure("follow.latency_calls", TIME, "x", ("goal",)),  # from the commit to the reader, over a remote call
    Measure("follow.one_log_mb", SIZE, "MB", ("goal",), fresh=True),
    Measure("follow.many_logs_mb", SIZE, "MB", ("goal",), fresh=True),
]

MEASURES += [
    Measure("collector.memory", SIZE, "x", ("goal",)),  # over that with Python's threshold
    Measure("collector.cpu", TIME, "x", ("goal",), row_s=20.0),  # over that with a high threshold alone
]

MEASURES += [  # link_calls: as link.call_100, which saves nothing
    Measure("copies.change", RATE, "changes/s", ("link_calls",)),
]

MEASURES += [  # calls that are answered in time under ten times the load, as a share of the capacity
    Measure("overload.goodput_10x", RATE, "x", ("beam", "goal"), fresh=True),
    Measure("overload.starts_10x", RATE, "x", ("goal",), fresh=True),
    Measure("overload.starts_10x_shards", RATE, "x", ("goal",), fresh=True),
]

MEASURES += [
    Measure("simulation.five_idle", RATE, "x real time", MACHINE),
]

MAIN_BUS_ROWS = (
    *("bursts", "bursts_bystanders", "bursts_blocking", "bursts_queue", "bursts_latest"),
    *("steady", "steady_blocking", "direct_steady", "tcp_bursts", "tcp_frames"),
    *FLOOD_GOALS,
    *REQUEST_GOALS,
)
GROUPS = {"main_bus": {f"bus.{name}" for name in MAIN_BUS_ROWS}}  # further words for --only, with their requests

HEADLINES = (  # the requests that `make bench` measures, in this order
    "bus.bursts",
    "bus.flood",
    "bus.steady",
    "bus.frames",
    "bus.request_100",
    "local.call",
    "link.one_way",
    "link.call",
    "durable.sqlite",
    "workers.call",
    "workers.failover_ms",
    "commit.transfers_2_sqlite",
)
KINDS = {name: each.kind_of(name) for each in MEASURES for name in each.figures()}

# Floors and goals are ratios to a baseline: the least for a rate, the greatest for a time or a size.
Pair = tuple[str, str]  # a figure and a baseline
FLOORS_FILE = Path(__file__).with_name("floors.json")


def recorded_floors() -> dict[Pair, float]:
    entries = json.loads(FLOORS_FILE.read_text(encoding="utf-8"))
    return {(each["name"], each["baseline"]): each["floor"] for each in entries}


FLOORS = recorded_floors()
GOALS: dict[Pair, float] = {
    **{(name, "goal"): 1 for each in MEASURES if "goal" in each.baselines for name in each.figures()},  # see goals.py
    ("local.ping_pong", "asyncio_queue"): 10,
    ("local.call", "asyncio_queue"): 10,
    ("local.call_100", "asyncio_queue"): 3,
    ("local.call", "beam"): 5,
    ("local.burst", "asyncio_queue"): 5,
    ("local.burst", "bare_loop"): 0.7,  # of these three rows the interpreter is the limit
    ("local.ping_pong", "bare_loop"): 0.7,
    ("local.cast", "bare_loop"): 0.7,
    ("local.spawn", "asyncio_queue"): 5,
    ("local.memory_coroutine", "asyncio_queue"): 1 / 4,
    ("local.memory_server", "asyncio_queue"): 1 / 12,
    ("link.one_way", "zmq_asyncio"): 20,
    ("link.one_way", "zmq_blocking"): 4,
    ("link.one_way", "beam"): 10,
    ("link.call_p50_us", "epoll_echo"): 1.05,
    ("link.call_p50_us", "beam"): 1.4,
    ("link.call_100", "beam"): 12,
    ("direct.one_way", "beam"): 10,
    ("direct.call_100", "beam"): 14,
    ("direct.call_p50_us", "epoll_echo"): 0.5,
    ("direct.call_p50_us", "beam"): 0.6,
    ("direct.payload_1m", "beam"): 1.5,
    ("direct.spawn_awaited", "beam"): 1.1,
    ("link.payload_64k", "beam"): 1.1,
    ("link.payload_64k", "zmq_blocking"): 1,
    ("link.payload_1m", "beam"): 1.1,
    ("link.payload_1m", "zmq_blocking"): 1,
    ("polling.call_p50_us", "sleeping"): 1,
    ("remote.spawn_awaited", "epoll_echo"): 1,
    ("tcp.one_way", "plain"): 0.75,  # of payloads it costs more, see docs/internals/decisions/security.md
    ("tcp.call_p50_us", "plain"): 1.25,
    ("tcp.call_100", "plain"): 0.75,
    ("pubsub.broadcast", "casts"): 0.4,
    ("pubsub.broadcast", "redis"): 3,
    ("pubsub.broadcast_4", "redis"): 3,
    ("pubsub.pattern", "plain_topic"): 0.7,
    ("genserver.one_way", "beam_tls"): 5,
    ("genserver.call_100", "beam_tls"): 4,
    ("genserver.pick", "pid"): 0.8,
    ("genserver.array_4m", "bytes"): 0.8,
    ("codec.dataclass_us", "msgspec"): 1,
    ("codec.payment_us", "msgspec"): 1.5,
    ("codec.pydantic_us", "pydantic"): 1,
    ("codec.array_us", "bytes"): 5,
    # A goal against the better of two peers is a goal against each.
    **{(f"bus.{name}_cpu_us", peer): goal for name, goal in CPU_GOALS.items() for peer in BROKERLESS},
    **{(f"bus.{name}_rate", peer): goal for name, goal in FLOOD_GOALS.items() for peer in BROKERLESS},
    **{(f"bus.{name}_rate", peer): goal for name, goal in REQUEST_GOALS.items() for peer in WITH_REQUESTS},
    **{
        (f"queues.{store}_{figure}", peer): goal
        for store, goals in QUEUE_GOALS.items()
        for figure, goal in goals.items()
        for peer in SYNCED_BROKERS
    },
    ("queues.postgres_drain_10", "pgqueuer"): 1,
    **{(name, "empty_store"): goal for name, goal in GROWTH_GOALS.items()},
    **{(f"bus.{name}_cpu_us", "pyzmq"): goal for name, goal in VIEW_GOALS.items()},
    **{(f"bus.{name}_rate", "pyzmq"): goal for name, goal in PIPELINE_GOALS.items()},
    **{(f"bus.{name}_p50_us", "pyzmq"): goal for name, goal in COMPUTING_GOALS.items()},
    **{(f"bus.{name}_cpu_us", "pyzmq"): goal for name, goal in STREAM_GOALS.items()},
    ("bus.stream_short_p50_us", "zenoh"): 1.1,
    ("bus.steady_blocking_p50_us", "pyzmq"): 1.4,
    ("bus.tcp_bursts_cpu_us", "pyzmq"): 0.6,
    ("bus.tcp_frames_cpu_us", "pyzmq"): 1.1,
    ("bus.request_p50_us", "nats"): 0.7,
    ("bus.request_thread_p50_us", "nats"): 0.7,
    **{(f"bus.{name}_p50_us", "zenoh"): 0.7 for name in ("request", "request_thread")},
    **{(f"bus.{name}_cpu_us", "zenoh"): 0.9 for name in ("request", "request_thread")},
    ("bus.script_cpu_ms", "nats"): 1.6,
    ("bus.idle_cpu", "zenoh"): 1,
    **{(f"channels.{name}_cpu_us", "redis"): goal for name, goal in LAYER_GOALS.items()},
    **{(name, "pyzmq"): 1.1 for name in WAITS},
    ("gateway.forward", "pyzmq"): 0.5,
    ("events.token_cpu_us", "plain_response"): 1.2,
    ("local.timer_lateness_flood_ms", "asyncio_queue"): 25,
    ("local.cast", "asyncio_queue"): 4,
    ("remote.spawn", "beam"): 2,
    ("groups.broadcast_1000", "beam"): 2,
    ("processes.gain", "plain_loops"): 0.9,
    ("strong.register", "beam"): 2,
    ("copies.change", "link_calls"): 0.25,
    ("durable.sqlite", "plain"): 0.6,
    ("durable.postgres", "plain"): 0.75,
    ("durable.takeover_ms", "plain"): 1.41,
    ("workers.call", "beam"): 1,
    ("workers.call", "casty"): 10,
    ("workers.call_task", "casty"): 5,
    ("workers.failover_ms", "queue_calls"): 10,
    ("commit.appends_sqlite", "plain"): 0.6,
    ("commit.appends_postgres", "plain"): 0.6,
    ("commit.transfers_2_sqlite", "changes"): 0.25,
    ("commit.transfers_2_postgres", "changes"): 0.25,
    ("commit.transfers_1000_sqlite", "changes"): 0.22,
    ("commit.transfers_1000_postgres", "changes"): 0.33,
    ("commit.transfers_2_postgres", "dbos"): 15,
    ("using.handler_ms", "dbos"): 1,
    ("index.backfill_rate_sqlite", "queue_calls"): 0.09,
    ("index.backfill_rate_postgres", "queue_calls"): 0.09,
    ("jobs.three_steps_postgres", "dbos"): 25,
    ("jobs.repair", "queue_calls"): 0.005,
    ("jobs.signal_ms", "dbos"): 1,
    ("jobs.takeover_ms", "durable"): 2,
    **{(name, "dbos"): 5 for name in QUEUES},
    **{(name, "no_limit"): 0.96 for name in BUSY},
    ("served.changes", "restate"): 30,
    ("served.transfers", "restate"): 25,
    ("served.jobs", "restate"): 8,
    ("served.lone_job_ms", "restate"): 1,
    ("tasks.backlog", "procrastinate"): 1,
    ("tasks.lone_ms", "procrastinate"): 2,
    ("detect.kill9_ms", "beam"): 4,
    ("mesh.20_ms", "beam"): 1.5,
    ("strong.register_p50_ms", "beam"): 1,
    ("link.idle_cpu_share", "queue_calls"): 1.2,
    ("start.import_ms", "queue_calls"): 12,
    ("otp.start_stop", "queue_calls"): 0.43,
    ("otp.supervisor_start", "queue_calls"): 0.86,
    ("otp.supervisor_restart_2000_ms", "queue_calls"): 7,
    ("otp.monitor_demonitor", "queue_calls"): 8.6,
    ("otp.registry_register", "queue_calls"): 4.3,
    ("otp.registry_lookup", "queue_calls"): 26,
    ("otp.task_among_200k_ms", "queue_calls"): 0.35,
    ("join.static_ms", "queue_calls"): 35,
    ("join.local_ms", "queue_calls"): 35,
    ("join.multicast_10_ms", "queue_calls"): 93,
    ("join.dns_after_poll_ms", "queue_calls"): 35,
    ("names.register", "queue_calls"): 1.3,
    ("names.visible_p50_ms", "queue_calls"): 0.17,
    ("names.visible_p99_ms", "queue_calls"): 0.58,
    ("names.join_100k_ms", "queue_calls"): 58,
    ("strong.register", "queue_calls"): 0.043,
    ("strong.locate_p50_ms", "queue_calls"): 0.058,
    ("strong.takeover_ms", "queue_calls"): 12,
    ("children.ensure", "queue_calls"): 0.13,
    ("children.failover_running_ms", "queue_calls"): 12,
    ("children.failover_callable_ms", "queue_calls"): 17,
    ("children.failover_5000_ms", "queue_calls"): 46,
    ("children.collector_ms", "queue_calls"): 1.7,
    ("simulation.five_idle", "queue_calls"): 0.0043,
}


def holds(limits: dict[Pair, float], name: str, baseline: str, ratio: float) -> bool | None:
    """Return whether a ratio reaches its entry in ``limits``, which is FLOORS or GOALS; None if it has no entry."""
    limit = limits.get((name, baseline))
    if limit is None:
        return None
    return ratio >= limit if KINDS[name] == RATE else ratio <= limit
