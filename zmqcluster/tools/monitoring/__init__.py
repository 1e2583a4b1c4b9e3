"""Monitoring: what a node tells operators about itself. The commands and the dashboard present it.

    inspect.py           the inspector, which describes a node's processes, registries and connections
    inspector_start.py   starts the inspector at its first question
    supervision_tree.py  the supervision trees of a node, and the search for their children
    node_overview.py     an overview of a node and its peers
    recent_events.py     the recent events of a node
    server_faults.py     the servers that crash or are down
    diagnosis.py         why two nodes do not connect, and why a strong registry may refuse names
    traffic/             the topics and services of Buses and PubSubs
    queue_readings.py    counts the stored queues
    worker_counts.py     counts the workers of each kind, if the node has any
    workers/             what the store has of durable workers: states, jobs, letters and limits

    readable_state.py    shows a saved state without the classes of the program
    shown_values.py      decides which values leave the node, and hides their secrets
    typed_arguments.py   converts the arguments of a command by the annotations of their function

    health.py            the HTTP endpoint for probes and metrics
    observability.py     switches metrics and spans on
    metrics.py           the catalogue of metrics
    prometheus.py        exports the metrics to Prometheus
    opentelemetry.py     the spans of calls and casts, and of a Bus's requests and messages

    hidden_node.py       the node through which a command connects, and how it finds its peers
    node_lists.py        the nodes of this host or of a cluster, for ``ls``
    top.py               the screen of ``top``, as text
    top_screen.py        the interactive screen of ``top``
    text_table.py        tables for terminals
"""
