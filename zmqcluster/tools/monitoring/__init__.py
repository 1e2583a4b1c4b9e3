"""Monitoring: what a node tells operators about itself. The commands and the dashboard present it.

    inspect.py               the inspector, which describes a node's processes, registries and connections
    inspector_start.py       starts the inspector at its first question
    supervision_tree.py      the supervision trees of a node
    node_overview.py         an overview of a node and its peers
    recent_events.py         the recent events of a node
    server_faults.py         the servers that crash or are down
    child_search.py          finds children of cluster supervisors by their ids
    traffic/                 the topics and services of Buses and PubSubs
    queue_readings.py        counts the stored queues

    worker_requests.py       the inspector's answers about workers
    worker_counts.py         counts the workers of each kind
    saved_worker.py          reads what the store has of one worker
    open_work/               the jobs, alarms and letters that wait or have failed
    readable_state.py        shows a saved state without the classes of the program
    shown_values.py          decides which values of a worker leave the node
    masking.py               hides secrets in the values that leave the node

    health.py                the HTTP endpoint for probes and metrics
    observability.py         switches metrics and spans on
    metrics.py               the catalogue of metrics
    prometheus.py            exports the metrics to Prometheus
    opentelemetry.py         the spans of calls and casts
    bus_tracer.py            the spans of a Bus's requests and messages
    work_tracer.py           the spans of letters, jobs and alarms

    hidden_node.py           the node through which a command connects
    host_nodes.py            the nodes of this host, for ``ls``
    cluster_nodes.py         the nodes of a cluster, for ``ls NODE``
    peer_endpoints.py        asks a node's peers for its port
    connection_diagnosis.py  why two nodes do not connect
    voters_diagnosis.py      why a strong registry may refuse names
    top.py                   the screen of ``top``, as text
    top_screen.py            the interactive screen of ``top``
    top_traffic.py           the lines of ``top`` about topics and services
    text_table.py            tables for terminals
    unconnected_programs.py  the Buses of this host that a node has had no need for

    typed_arguments.py       converts the arguments of a command by the annotations of their function
"""
