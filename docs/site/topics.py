"""Pages of the API reference, each with its public names in reading order."""

import zmqcluster

TOPICS = {
    "Bus": (
        "Bus Message bus.subscriptions.subscription.Subscription Lagged bus.handlers.handler.Handler "
        "bus.blocking.Service ServiceReply bus.services.streams.ServiceStream bus.stored_queues.handle.StoredQueue "
        "stores.queues.progress.QueueCounts"
    ),
    "AsyncBus": (
        "AsyncBus bus.subscriptions.subscription.AsyncSubscription bus.handlers.handler.AsyncHandler "
        "bus.asynchronous.AsyncService bus.services.streams.AsyncServiceStream "
        "bus.stored_queues.handle.AsyncStoredQueue"
    ),
    "Workers and durable state": (
        "Workers Log Position Table Index Limit LimitStatus LimitHolder own_key after_commit saved states forget "
        "set_alarm cancel_alarm get_alarm Alarm now Undelivered"
    ),
    "Jobs": "job durable.jobs.handles.BoundJob step sleep current_job step_key wait JobInfo",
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
        "ClusterRegistry StrongRegistry Etcd Groups Joined Left PubSub Presence PresenceDiff Tracked HashRing"
    ),
    "Cluster supervisor": (
        "ClusterSupervisor ChildState Singleton Placement Uniform UniformQuorum UniformRandom LeastLoaded OnLabels "
        "Affinity Member ChildId"
    ),
    "Remote calls and messages": "remote erpc spawn_on spawn_link_on spawn_monitor_on message encode decode",
    "Monitoring": "inspect telemetry metrics_collector trace_calls dashboard",
    "Integrations": (
        "adapters.channels.ChannelLayer adapters.socketio.Manager adapters.socketio.AsyncManager django.TaskBackend "
        "pydantic_ai.JobDurability"
    ),
    "Testing": "testing",
    "Errors": " ".join(zmqcluster.errors.__all__),
}

# Members that have no underscore, but that only the package or a framework calls. The reference leaves them out.
_CALLBACKS = "handle_call handle_cast handle_info handle_continue terminate"
_OF_DISCOVERY = "announce withdraw find wait nobody is_joining"
INTERNAL = {
    "BoundJob": "called_worker",
    "Call": (
        "send throw close get_loop add_done_callback remove_done_callback done cancelled cancel exception result "
        "refuse_as_busy destination client put_off_by"
    ),
    "StateMachine": _CALLBACKS,
    "Agent": _CALLBACKS,
    "TaskServer": "init",
    "Supervisor": f"{_CALLBACKS} listed size",
    "DynamicSupervisor": f"{_CALLBACKS} listed size",
    "Node": "scheduler transport links gossip loop_lag has_suspects process_of run_directories is_wanted "
    "connected_nodes watch_sessions monitor_sessions reasons_to_be_alone unreached_nodes nodes_without_clients",
    "Backoff": "is_over",
    "ChildSpec": "server_name",
    "Timing": "catch_up_ms dial_ms digest_ms resting_tick_ms limits",
    "Keyring": "keys_for find watch",
    **dict.fromkeys(("Local", "Static", "HostsFile", "DNS", "DNSSRV", "Kubernetes", "EtcdDiscovery"), _OF_DISCOVERY),
    "Multicast": f"{_OF_DISCOVERY} own_address on_datagram",
    "Discovery": "has_searched is_joining",
    **dict.fromkeys(("Uniform", "UniformRandom", "LeastLoaded", "OnLabels", "Affinity"), "choose order labelled"),
    "ChildId": "of",
    "inspect": "ask_about_workers ask_for_arguments Diagnosis diagnose_at diagnose_here",
    "testing.FaultRun": "run start_node",
    "testing.Simulation": "has_program end_programs check_starts failure_note",
    "testing.NodeMixin": "run debug",
    "testing.VirtualLoop": "close_task closing_generators close run_in_executor shutdown_default_executor",
}
# Classes whose other methods implement an interface that is described elsewhere, with the methods that are shown.
ONLY = {
    "inspect.Inspector": "",
    "adapters.channels.ChannelLayer": "close",
    "adapters.socketio.Manager": "",
    "adapters.socketio.AsyncManager": "",
    "django.TaskBackend": "enqueue get_result",
    "pydantic_ai.JobDurability": "",
    "testing.SimulatedStore": "fail_commit",
}
# Exported classes whose instances only the package creates. The reference does not show their constructors.
NOT_CONSTRUCTED = {
    *("Log", "Table", "Request", "Stream", "Task"),
    *("erpc.RemoteRequest", "testing.FaultRun", "testing.Trace"),
}


def page_name(title: str) -> str:
    """Return the file name of a page, without its suffix."""
    return title.lower().replace(" ", "-")
