"""Types of the public names, for type checkers and editors. ``__init__.py`` says where each is at run time."""

from zmqcluster import core as core
from zmqcluster import dashboard, telemetry
from zmqcluster import errors as errors
from zmqcluster.bus.asynchronous import AsyncBus
from zmqcluster.bus.blocking import Bus
from zmqcluster.bus.message import Message, ServiceReply
from zmqcluster.cluster import keyring
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.groups.presence import Presence
from zmqcluster.cluster.groups.protocol.group_monitors import Joined, Left
from zmqcluster.cluster.groups.protocol.presences import PresenceDiff, Tracked
from zmqcluster.cluster.pubsub.handle import PubSub
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.strong_registry.handle import StrongRegistry
from zmqcluster.cluster.supervisor.handle import ChildState, ClusterSupervisor
from zmqcluster.cluster.supervisor.protocol.placement import (
    Affinity,
    ChildId,
    LeastLoaded,
    Member,
    OnLabels,
    Placement,
    Uniform,
    UniformQuorum,
)
from zmqcluster.cluster.supervisor.random_placement import UniformRandom
from zmqcluster.cluster.supervisor.singleton import Singleton
from zmqcluster.core import (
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
from zmqcluster.durable.alarms.alarms import cancel_alarm, get_alarm, set_alarm
from zmqcluster.durable.cleanup.forgetting import forget
from zmqcluster.durable.indexes.index import Index
from zmqcluster.durable.jobs.api import current_job, job, sleep, step, step_key, wait
from zmqcluster.durable.limits.limit import Limit
from zmqcluster.durable.limits.settings import LimitHolder, LimitStatus
from zmqcluster.durable.rows.log import Log, Position
from zmqcluster.durable.rows.saved_rows import states
from zmqcluster.durable.rows.table import Table
from zmqcluster.durable.state.after_commit import after_commit
from zmqcluster.durable.state.saved_state import own_key, saved
from zmqcluster.durable.workers.api import Workers
from zmqcluster.errors import *  # noqa: F403  all names in errors.__all__ are public
from zmqcluster.exits import (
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
from zmqcluster.ids import Destination, NodeName, Pid, Ref, Via
from zmqcluster.native.codec import encode_with_names as encode
from zmqcluster.network.discovery.discovery import Discovery
from zmqcluster.network.discovery.dns import DNS, DNSSRV, KubernetesDNS, KubernetesDNSSRV
from zmqcluster.network.discovery.etcd import EtcdDiscovery
from zmqcluster.network.discovery.hosts_file import HostsFile
from zmqcluster.network.discovery.kubernetes import Kubernetes
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.discovery.multicast import Multicast
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.network.protocol.node_events import Gossip, NodeDown, NodeUp
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.otp import erpc, sys
from zmqcluster.otp.agent import Agent
from zmqcluster.otp.application import Application
from zmqcluster.otp.backoff import Backoff
from zmqcluster.otp.child_spec import Child, ChildSpec
from zmqcluster.otp.dynamic_supervisor import DynamicSupervisor
from zmqcluster.otp.gen_server import GenServer, reply, stop
from zmqcluster.otp.partition_supervisor import PartitionSupervisor
from zmqcluster.otp.registry import Registered, Registry, Unregistered
from zmqcluster.otp.requests import Request, Requests, abcast, multi_call, send_request
from zmqcluster.otp.server.callback_arguments import Alarm, Undelivered
from zmqcluster.otp.server.job_info import JobInfo
from zmqcluster.otp.server.timed_calls import time_left_s
from zmqcluster.otp.shared import Shared, shared
from zmqcluster.otp.state_machine import StateMachine
from zmqcluster.otp.streams.method import stream
from zmqcluster.otp.streams.stream import Stream
from zmqcluster.otp.supervision.child_table import Strategy
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.otp.task import Exited, Finished, Task, TaskResult
from zmqcluster.otp.task_stream import stream_tasks
from zmqcluster.otp.task_supervisor import TaskServer, TaskSupervisor
from zmqcluster.program.background import Background, aevents
from zmqcluster.program.client import Client, client
from zmqcluster.program.run import run, running
from zmqcluster.runtime.current_node import (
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
from zmqcluster.runtime.lifecycle.run_node import run_node
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import (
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
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.runtime.remote.remote_spawn import spawn_link_on, spawn_monitor_on, spawn_on
from zmqcluster.runtime.subscribers import Lagged
from zmqcluster.runtime.topologies import Topology
from zmqcluster.runtime.wall_clock import now
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.observability import metrics_collector, trace_calls

__version__: str

__all__ = [
    "DNS",
    "DNSSRV",
    "TIMEOUT",
    "Affinity",
    "Agent",
    "Alarm",
    "Application",
    "AsyncBus",
    "Background",
    "Backoff",
    "BadReturn",
    "Bus",
    "Call",
    "Child",
    "ChildId",
    "ChildSpec",
    "ChildState",
    "Client",
    "ClusterRegistry",
    "ClusterSupervisor",
    "Continue",
    "Crashed",
    "Destination",
    "Discovery",
    "Down",
    "DynamicSupervisor",
    "Etcd",
    "EtcdDiscovery",
    "Exit",
    "Exited",
    "Finished",
    "GenServer",
    "Gossip",
    "Groups",
    "HashRing",
    "HostsFile",
    "Ignore",
    "Index",
    "JobInfo",
    "Joined",
    "Keyring",
    "Kill",
    "Killed",
    "Kubernetes",
    "KubernetesDNS",
    "KubernetesDNSSRV",
    "Lagged",
    "LeastLoaded",
    "Left",
    "Limit",
    "LimitHolder",
    "LimitStatus",
    "Local",
    "Log",
    "Member",
    "Message",
    "Multicast",
    "NameConflict",
    "NameLost",
    "NoConnection",
    "NoProcess",
    "NoReply",
    "Node",
    "NodeDown",
    "NodeName",
    "NodeUp",
    "Normal",
    "OnLabels",
    "PartitionSupervisor",
    "Pid",
    "Placement",
    "Position",
    "Presence",
    "PresenceDiff",
    "PubSub",
    "Ref",
    "Registered",
    "Registry",
    "Reply",
    "Request",
    "Requests",
    "ServiceReply",
    "Shared",
    "Shutdown",
    "Singleton",
    "StateMachine",
    "Static",
    "Stop",
    "Strategy",
    "Stream",
    "StrongRegistry",
    "Superseded",
    "Supervisor",
    "Table",
    "Task",
    "TaskResult",
    "TaskServer",
    "TaskSupervisor",
    "TimedOut",
    "TimerFired",
    "Timing",
    "Topology",
    "Tracked",
    "Undelivered",
    "Uniform",
    "UniformQuorum",
    "UniformRandom",
    "Unregistered",
    "Via",
    "Workers",
    "abcast",
    "aevents",
    "after_commit",
    "alias",
    "asend",
    "call",
    "caller",
    "cancel_alarm",
    "cancel_timer",
    "cast",
    "client",
    "connect",
    "current_job",
    "dashboard",
    "decode",
    "demonitor",
    "dictionary",
    "disconnect",
    "encode",
    "erpc",
    "exit",
    "forever",
    "forget",
    "get_alarm",
    "hibernate",
    "inspect",
    "is_alive",
    "is_expected",
    "job",
    "joined",
    "keyring",
    "link",
    "message",
    "metrics_collector",
    "monitor",
    "monitor_node",
    "monitor_nodes",
    "multi_call",
    "node",
    "node_state",
    "nodes",
    "now",
    "own_key",
    "process_info",
    "read_timer",
    "receive",
    "register",
    "remote",
    "reply",
    "run",
    "run_node",
    "running",
    "saved",
    "self",
    "send",
    "send_after",
    "send_request",
    "set_alarm",
    "set_cookie",
    "set_label",
    "shared",
    "sleep",
    "spawn",
    "spawn_link",
    "spawn_link_on",
    "spawn_monitor",
    "spawn_monitor_on",
    "spawn_on",
    "start_timer",
    "states",
    "step",
    "step_key",
    "stop",
    "stream",
    "stream_tasks",
    "sys",
    "telemetry",
    "time_left_s",
    "trace_calls",
    "trap_exits",
    "unalias",
    "unlink",
    "unregister",
    "wait",
    "whereis",
]
__all__ += errors.__all__
