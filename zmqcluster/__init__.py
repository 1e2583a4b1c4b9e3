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
    call,
    caller,
    cast,
    decode,
    message,
)
from zmqcluster.errors import *  # noqa: F403  all names in errors.__all__ are public
from zmqcluster.native.codec import encode_with_names as encode
from zmqcluster.support import constants, up_channel

# A module is imported when a program first uses one of its names. Before its event loop begins, ``run`` imports those
# that the program may still need: see support/lazy_imports.py.
lazy from zmqcluster import dashboard
lazy from zmqcluster.bus.asynchronous import AsyncBus
lazy from zmqcluster.bus.blocking import Bus
lazy from zmqcluster.bus.message import Message, ServiceReply
lazy from zmqcluster.cluster import keyring
lazy from zmqcluster.cluster.groups.handle import Groups
lazy from zmqcluster.cluster.groups.presence import Presence
lazy from zmqcluster.cluster.groups.protocol.memberships import Joined, Left
lazy from zmqcluster.cluster.groups.protocol.presences import PresenceDiff, Tracked
lazy from zmqcluster.cluster.pubsub.handle import PubSub
lazy from zmqcluster.cluster.registry.handle import ClusterRegistry
lazy from zmqcluster.cluster.strong_registry.handle import StrongRegistry
lazy from zmqcluster.cluster.supervisor.handle import ChildState, ClusterSupervisor
lazy from zmqcluster.cluster.supervisor.placement import UniformRandom
lazy from zmqcluster.cluster.supervisor.protocol.placement import (
    Affinity,
    ChildId,
    LeastLoaded,
    Member,
    OnLabels,
    Placement,
    Uniform,
    UniformQuorum,
)
lazy from zmqcluster.cluster.supervisor.singleton import Singleton
lazy from zmqcluster.durable.alarms import cancel_alarm, get_alarm, set_alarm
lazy from zmqcluster.durable.cleanup.forgetting import forget
lazy from zmqcluster.durable.indexes.index import Index
lazy from zmqcluster.durable.jobs.api import current_job, job, sleep, step, step_key, wait
lazy from zmqcluster.durable.limits.limit import Limit
lazy from zmqcluster.durable.limits.settings import LimitHolder, LimitStatus
lazy from zmqcluster.durable.rows.log import Log, Position
lazy from zmqcluster.durable.rows.saved_rows import states
lazy from zmqcluster.durable.rows.table import Table
lazy from zmqcluster.durable.state.saved_state import after_commit, own_key, saved
lazy from zmqcluster.durable.workers.api import Workers
lazy from zmqcluster.exits import (
    BadReturn,
    Crashed,
    Kill,
    Killed,
    NameConflict,
    NameLost,
    NoConnection,
    NoProcess,
    Normal,
    Shutdown,
    Superseded,
    TimedOut,
    is_expected,
)
lazy from zmqcluster.ids import Destination, NodeName, Pid, Ref, Via
lazy from zmqcluster.network.discovery.discovery import Discovery
lazy from zmqcluster.network.discovery.dns import DNS, DNSSRV, KubernetesDNS, KubernetesDNSSRV
lazy from zmqcluster.network.discovery.etcd import EtcdDiscovery
lazy from zmqcluster.network.discovery.hosts_file import HostsFile
lazy from zmqcluster.network.discovery.kubernetes import Kubernetes
lazy from zmqcluster.network.discovery.local import Local
lazy from zmqcluster.network.discovery.multicast import Multicast
lazy from zmqcluster.network.discovery.static import Static
lazy from zmqcluster.network.etcd.settings import Etcd
lazy from zmqcluster.network.protocol.node_events import Gossip, NodeDown, NodeUp
lazy from zmqcluster.network.protocol.timing import Timing
lazy from zmqcluster.network.transport.security.keyring import Keyring
lazy from zmqcluster.network.transport.zeromq import transport as _transport  # noqa: F401  for ``run`` to import
lazy from zmqcluster.otp import erpc, sys
lazy from zmqcluster.otp.agent import Agent
lazy from zmqcluster.otp.application import Application
lazy from zmqcluster.otp.backoff import Backoff
lazy from zmqcluster.otp.child_spec import Child, ChildSpec
lazy from zmqcluster.otp.dynamic_supervisor import DynamicSupervisor
lazy from zmqcluster.otp.gen_server import GenServer, reply, stop
lazy from zmqcluster.otp.partition_supervisor import PartitionSupervisor
lazy from zmqcluster.otp.registry import Registered, Registry, Unregistered
lazy from zmqcluster.otp.requests import Request, Requests, abcast, multi_call, send_request
lazy from zmqcluster.otp.server.callback_arguments import Alarm, Undelivered
lazy from zmqcluster.otp.server.handler_calls import time_left_s
lazy from zmqcluster.otp.server.job_info import JobInfo
lazy from zmqcluster.otp.shared import Shared, shared
lazy from zmqcluster.otp.state_machine import StateMachine
lazy from zmqcluster.otp.streams.method import stream
lazy from zmqcluster.otp.streams.reading import Stream
lazy from zmqcluster.otp.supervision.child_table import Strategy
lazy from zmqcluster.otp.supervisor import Supervisor
lazy from zmqcluster.otp.task import Exited, Finished, Task, TaskResult
lazy from zmqcluster.otp.task_stream import stream_tasks
lazy from zmqcluster.otp.task_supervisor import TaskServer, TaskSupervisor
lazy from zmqcluster.program.background import Background, aevents
lazy from zmqcluster.program.client import Client, client
lazy from zmqcluster.program.run import run, running
lazy from zmqcluster.runtime.current_node import (
    connect,
    disconnect,
    joined,
    monitor_node,
    monitor_nodes,
    node,
    node_state,
    nodes,
    set_cookie,
)
lazy from zmqcluster.runtime.lifecycle.run_node import run_node
lazy from zmqcluster.runtime.node import Node
lazy from zmqcluster.runtime.process import (
    TimerFired,
    alias,
    asend,
    cancel_timer,
    demonitor,
    dictionary,
    exit,
    forever,
    hibernate,
    is_alive,
    link,
    monitor,
    process_info,
    read_timer,
    receive,
    register,
    self,
    send,
    send_after,
    set_label,
    spawn,
    spawn_link,
    spawn_monitor,
    start_timer,
    trap_exits,
    unalias,
    unlink,
    unregister,
    whereis,
)
lazy from zmqcluster.runtime.remote.exported_functions import remote
lazy from zmqcluster.runtime.remote.remote_spawn import spawn_link_on, spawn_monitor_on, spawn_on
lazy from zmqcluster.runtime.subscribers import Lagged
lazy from zmqcluster.runtime.topologies import Topology
lazy from zmqcluster.runtime.wall_clock import now
lazy from zmqcluster.tools.monitoring import inspect
lazy from zmqcluster.tools.monitoring.observability import metrics_collector, trace_calls

__version__: str = constants.VERSION

__all__ = [
    "DNS", "DNSSRV", "TIMEOUT", "Affinity", "Agent", "Alarm", "Application", "AsyncBus", "Background", "Backoff",
    "BadReturn", "Bus", "Call", "Child", "ChildId", "ChildSpec", "ChildState", "Client", "ClusterRegistry",
    "ClusterSupervisor", "Continue", "Crashed", "Destination", "Discovery", "Down", "DynamicSupervisor", "Etcd",
    "EtcdDiscovery", "Exit", "Exited", "Finished", "GenServer", "Gossip", "Groups", "HashRing", "HostsFile", "Ignore",
    "Index", "JobInfo", "Joined", "Keyring", "Kill", "Killed", "Kubernetes", "KubernetesDNS", "KubernetesDNSSRV",
    "Lagged", "LeastLoaded", "Left", "Limit", "LimitHolder", "LimitStatus", "Local", "Log", "Member", "Message",
    "Multicast", "NameConflict", "NameLost", "NoConnection", "NoProcess", "NoReply", "Node", "NodeDown", "NodeName",
    "NodeUp", "Normal", "OnLabels", "PartitionSupervisor", "Pid", "Placement", "Position", "Presence", "PresenceDiff",
    "PubSub", "Ref", "Registered", "Registry", "Reply", "Request", "Requests", "ServiceReply", "Shared", "Shutdown",
    "Singleton", "StateMachine", "Static", "Stop", "Strategy", "Stream", "StrongRegistry", "Superseded", "Supervisor",
    "Table", "Task", "TaskResult", "TaskServer", "TaskSupervisor", "TimedOut", "TimerFired", "Timing", "Topology",
    "Tracked", "Undelivered", "Uniform", "UniformQuorum", "UniformRandom", "Unregistered", "Via", "Workers", "abcast",
    "aevents", "after_commit", "alias", "asend", "call", "caller", "cancel_alarm", "cancel_timer", "cast", "client",
    "connect", "current_job", "dashboard", "decode", "demonitor", "dictionary", "disconnect", "encode", "erpc", "exit",
    "forever", "forget", "get_alarm", "hibernate", "inspect", "is_alive", "is_expected", "job", "joined", "keyring",
    "link", "message", "metrics_collector", "monitor", "monitor_node", "monitor_nodes", "multi_call", "node",
    "node_state", "nodes", "now", "own_key", "process_info", "read_timer", "receive", "register", "remote", "reply",
    "run", "run_node", "running", "saved", "self", "send", "send_after", "send_request", "set_alarm", "set_cookie",
    "set_label", "shared", "sleep", "spawn", "spawn_link", "spawn_link_on", "spawn_monitor", "spawn_monitor_on",
    "spawn_on", "start_timer", "states", "step", "step_key", "stop", "stream", "stream_tasks", "sys", "telemetry",
    "time_left_s", "trace_calls", "trap_exits", "unalias", "unlink", "unregister", "wait", "whereis",
]  # fmt: skip
__all__ += errors.__all__

try:  # now, because a program may first use one of the names above in a function of ``atexit``
    import concurrent.futures.thread as _thread_pools  # noqa: F401
except RuntimeError as error:
    raise errors.UsageError(
        "zmqcluster is first imported after the main thread has ended, as in a function of atexit, when Python can no "
        "longer load it. Write `import zmqcluster` at the top of the program"
    ) from error

up_channel.report_import()
