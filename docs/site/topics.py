"""Pages of the API reference, each with its public names in reading order."""

from __future__ import annotations

import zmqcluster

__all__ = ["TOPICS"]

TOPICS = {
    "Workers and durable state": (
        "Workers Log Position Table Index Limit LimitStatus LimitHolder own_key after_commit saved states forget "
        "set_alarm cancel_alarm get_alarm Alarm now Undelivered"
    ),
    "Jobs": "job step sleep current_job step_key wait JobInfo",
    "Processes": (
        "spawn send receive self exit link unlink monitor demonitor spawn_link spawn_monitor trap_exits is_alive "
        "register unregister whereis send_after start_timer cancel_timer read_timer alias unalias asend dictionary "
        "forever hibernate process_info set_label Pid Ref Via Destination Down Exit TimerFired TIMEOUT"
    ),
    "Servers": (
        "GenServer call cast reply caller time_left_s stop Call Reply NoReply Continue Stop Ignore StateMachine "
        "Agent Task TaskResult Finished Exited stream_tasks TaskSupervisor TaskServer send_request Request Requests "
        "multi_call abcast sys stream Stream"
    ),
    "Supervision": (
        "Supervisor ChildSpec Child Strategy Backoff DynamicSupervisor PartitionSupervisor Registry Registered "
        "Unregistered Application"
    ),
    "Exit reasons": (
        "Normal Shutdown Crashed Kill Killed NoProcess NoConnection TimedOut BadReturn NameConflict NameLost "
        "Superseded is_expected"
    ),
    "Bus": "Bus AsyncBus Message",
    "Nodes": (
        "client Client shared Shared "
        "run running run_node Background aevents Node node nodes connect disconnect joined node_state monitor_node "
        "monitor_nodes NodeUp NodeDown Gossip NodeName Timing set_cookie keyring Keyring"
    ),
    "Discovery": (
        "Local Static HostsFile DNS DNSSRV Kubernetes KubernetesDNS KubernetesDNSSRV Multicast EtcdDiscovery Discovery "
        "Topology"
    ),
    "Names and groups": (
        "ClusterRegistry StrongRegistry Etcd Groups Joined Left PubSub Lagged Presence PresenceDiff Tracked HashRing"
    ),
    "Cluster supervisor": (
        "ClusterSupervisor ChildState Singleton Placement Uniform UniformQuorum UniformRandom LeastLoaded OnLabels "
        "Affinity Member ChildId"
    ),
    "Remote calls and messages": "remote erpc spawn_on spawn_link_on spawn_monitor_on message encode decode",
    "Monitoring": "inspect telemetry metrics_collector trace_calls dashboard",
    "Pydantic AI": "pydantic_ai.JobDurability",
    "Testing": "testing",
    "Errors": " ".join(zmqcluster.errors.__all__),
}
