"""zmqcluster is a ZeroMQ message bus without a broker. A name registry, process groups, supervision and durable workers
are built on the bus.

Import the package with `import zmqcluster as zc`. Most applications need only the following names.

To send messages between programs:

- `zc.Bus` and `zc.AsyncBus` give any program publish/subscribe and request/reply messaging.
- `zc.Message` is what a subscriber receives. It has a `topic` and a `value`.
- `bus.enqueue` saves a message in a database, and `bus.consume` handles such messages with at-least-once delivery.

To run the nodes of a cluster:

- `zc.run(main)` runs a node. `zc.running` runs a node for the duration of an `async with` block.
- `zc.Local()`, `zc.Static` and `zc.DNS` are ways for nodes to discover each other.
- `zc.Supervisor` starts a list of child processes, and restarts them when they crash.
- `zc.client(...)` connects a web server or a script to the cluster.
- `zc.ClusterError` is the base class of errors such as timeouts.

To send messages between supervised processes:

- `zc.GenServer` is the base class for servers. A server holds state and handles one message at a time.
- `@zc.call` marks a server method that returns a reply, and `@zc.cast` marks a one-way method.
- `zc.PubSub` broadcasts a message to every process that subscribes to a topic, on all nodes.
- `@zc.message` declares one of your classes for use in broadcasts.
- `zc.ClusterRegistry` finds a server by name, on any node.
- `zc.Groups` keeps named groups of servers. Its `pick` method chooses one server, to balance the load.

To define durable workers:

- `durable="orders"` makes a `GenServer` save its annotated attributes before each reply.
- `zc.Workers(Order)` provides one worker per key. `await orders["17"].pay(500)` calls a worker, and starts it first if
  necessary.
- `zc.own_key()` returns the key of the current worker.
- `zc.Log` and `zc.Table` are a persistent list and dict that can grow large. Clients can `follow()` a Log.
- `zc.Index` finds workers by the values of their attributes.

To run background work:

- `@zc.job` marks a long-running method that resumes after a crash.
- `zc.step` runs a function as part of a job, and saves the result.
- `zc.sleep` pauses a job for a given time, and `zc.wait` pauses it until a signal arrives.
- `zc.set_alarm` wakes a worker at a later time.
- `zc.Limit` enforces concurrency and rate limits across the cluster.

To make a message to a worker take effect exactly once:

- `await order.pay.once(request_id)(500)` uses an idempotency key, so the call is safe to retry.
- `order.pay.on_commit(500)`, called from another worker, commits the message together with the sender's state.
- `await order.pay.enqueue(500)` saves the message in the database for later delivery.

For details on any of these names, use Python's built-in help: for example, `help(zc.step)`.
"""

from zmqcluster import errors, telemetry
from zmqcluster.core import (  # first of all, because it explains how to build a missing extension module
    TIMEOUT,
    Call,
    Continue,
    Down,
    Exit,
    HashRing,
    Ignore,
    NoReply,
    Reply,
    Stop,
    decode,
    message,
)
from zmqcluster.errors import *  # noqa: F403  all names in errors.__all__ are public
from zmqcluster.native.codec import encode_with_names as encode
from zmqcluster.support import constants, up_channel
from zmqcluster.support.lazy_imports import IMPORTERS, import_name, is_common, make_slotted, names_in, use_slots

__version__ = constants.VERSION

# A module is imported when a program first uses one of its names, and the rest by ``run``, before its loop begins.
# For a program without durable workers, ``run`` imports only the common ones. ``__init__.pyi`` has their types.
NAMES_OF_MODULES = {
    "bus.asynchronous": "AsyncBus",
    "bus.blocking": "Bus",
    "bus.message": "Message ServiceReply",
    "cluster": "keyring",
    "cluster.groups.handle": "Groups",
    "cluster.groups.presence": "Presence",
    "cluster.pubsub.handle": "PubSub",
    "cluster.supervisor.random_placement": "UniformRandom",
    "cluster.registry.handle": "ClusterRegistry",
    "cluster.supervisor.singleton": "Singleton",
    "cluster.strong_registry.handle": "StrongRegistry",
    "cluster.supervisor.handle": "ChildState ClusterSupervisor",
    "durable.limits.limit": "Limit",
    "durable.limits.settings": "LimitHolder LimitStatus",
    "durable.workers.api": "Workers",
    "network.discovery.discovery": "Discovery",
    "network.discovery.dns": "DNS DNSSRV KubernetesDNS KubernetesDNSSRV",
    "network.discovery.etcd": "EtcdDiscovery",
    "network.discovery.hosts_file": "HostsFile",
    "network.discovery.kubernetes": "Kubernetes",
    "network.discovery.local": "Local",
    "network.discovery.multicast": "Multicast",
    "network.discovery.static": "Static",
    "network.etcd.settings": "Etcd",
    "exits": (
        "BadReturn Crashed Kill Killed NameConflict NameLost NoConnection NoProcess Normal Shutdown Superseded "
        "TimedOut is_expected"
    ),
    "ids": "Destination NodeName Pid Ref Via",
    "tools.monitoring": "inspect",
    "tools.monitoring.observability": "metrics_collector trace_calls",
    "otp": "erpc sys",
    "otp.agent": "Agent",
    "otp.application": "Application",
    "otp.backoff": "Backoff",
    "otp.child_spec": "Child ChildSpec",
    "otp.dynamic_supervisor": "DynamicSupervisor",
    "durable.state.after_commit": "after_commit",
    "durable.alarms.alarms": "cancel_alarm get_alarm set_alarm",
    "durable.cleanup.forgetting": "forget",
    "durable.jobs.api": "current_job job sleep step step_key wait",
    "durable.rows.log": "Log Position",
    "durable.rows.saved_rows": "states",
    "durable.indexes.index": "Index",
    "durable.rows.table": "Table",
    "durable.state.saved_state": "own_key saved",
    "otp.gen_server": "GenServer reply stop",
    "core": "call caller cast",
    "otp.partition_supervisor": "PartitionSupervisor",
    "otp.registry": "Registered Registry Unregistered",
    "otp.requests": "Request Requests abcast multi_call send_request",
    "otp.server.callback_arguments": "Alarm Undelivered",
    "otp.server.job_info": "JobInfo",
    "otp.server.timed_calls": "time_left_s",
    "otp.state_machine": "StateMachine",
    "otp.streams.method": "stream",
    "otp.streams.stream": "Stream",
    "otp.supervision.child_table": "Strategy",
    "otp.supervisor": "Supervisor",
    "otp.task": "Exited Finished Task TaskResult",
    "otp.task_stream": "stream_tasks",
    "otp.task_supervisor": "TaskServer TaskSupervisor",
    "otp.shared": "Shared shared",
    "program.background": "Background aevents",
    "program.client": "Client client",
    "program.run": "run running",
    "cluster.supervisor.protocol.placement": (
        "Affinity ChildId LeastLoaded Member OnLabels Placement Uniform UniformQuorum"
    ),
    "cluster.groups.protocol.group_monitors": "Joined Left",
    "cluster.groups.protocol.presences": "PresenceDiff Tracked",
    "runtime.current_node": "connect disconnect joined monitor_node monitor_nodes node node_state nodes set_cookie",
    "runtime.lifecycle.run_node": "run_node",
    "runtime.node": "Node",
    "network.protocol.node_events": "Gossip NodeDown NodeUp",
    "runtime.process": (
        "TimerFired alias asend cancel_timer demonitor dictionary exit forever hibernate "
        "is_alive link monitor process_info read_timer receive register self send send_after set_label spawn "
        "spawn_link spawn_monitor start_timer trap_exits unalias unlink unregister whereis"
    ),
    "runtime.remote.exported_functions": "remote",
    "runtime.remote.remote_spawn": "spawn_link_on spawn_monitor_on spawn_on",
    "runtime.subscribers": "Lagged",
    "runtime.topologies": "Topology",
    "network.protocol.timing": "Timing",
    "runtime.wall_clock": "now",
    "network.transport.security.keyring": "Keyring",
}
MODULE_OF = {name: f"{__name__}.{module}" for module, names in NAMES_OF_MODULES.items() for name in names.split()}
MODULE_OF["dashboard"] = __name__  # a module

__all__ = [  # noqa: PLE0604  # pyright: ignore[reportUnsupportedDunderAll]  the stub has them all as literals
    "TIMEOUT",
    "Call",
    "Continue",
    "Down",
    "Exit",
    "HashRing",
    "Ignore",
    "NoReply",
    "Reply",
    "Stop",
    "decode",
    "encode",
    "message",
    "telemetry",
    *errors.__all__,
    *MODULE_OF,
]


def __getattr__(name: str) -> object:
    """Import the module that has ``name``; Python calls this for what is not in this module yet."""
    try:
        return import_name(__name__, MODULE_OF, name)
    except RuntimeError as error:
        if "register atexit after shutdown" not in str(error):  # from the import of ``concurrent.futures.thread``
            raise
        raise errors.UsageError(
            f"zc.{name} is first used after the main thread has ended, as in a function of atexit, when Python can no "
            f"longer load it. Write `from zmqcluster import {name}` at the top of the program"
        ) from error


def __dir__() -> list[str]:
    return sorted({*names_in(__name__), *__all__})


def _load(everything: bool) -> None:
    import zmqcluster.network.transport.zeromq.transport  # noqa: F401  each node with a name needs it

    for name in MODULE_OF.keys() - names_in(__name__).keys():
        if everything or is_common(MODULE_OF[name]):
            import_name(__name__, MODULE_OF, name)
    use_slots(__name__)


up_channel.report_import()
IMPORTERS.append(_load)
make_slotted(__name__, __all__)  # last, because it copies what is defined above
