"""The traffic of Buses and PubSubs: who sends how much to whom, and what is wrong with it.

In each node:

    report.py         what one node reports: totals, durations, timeouts, gaps, hangs and silences
    node_counts.py    reads the report from the node's counters, which are in native/scheduler/counts.pxi
    hangs.py          tells a call that hangs from a slow one, and a silence from a pause
    series.py         the same counts, for Prometheus

In a tool:

    collect.py        asks all nodes and clients of a cluster for their reports, without subscribing to anything
    summary.py        turns two snapshots of these reports into a summary
    rows.py           the topics, subscriptions, services and links of a summary
    stored_queues.py  what nodes report of stored queues, and its sum
    findings.py       names the likely mistakes in a summary
"""
