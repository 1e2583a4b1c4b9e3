"""The traffic of Buses and PubSubs: who sends how much to whom, and what is wrong with it.

    report.py       what one node reports: totals
    node_counts.py  reads that report from the node's counters, which are in native/scheduler/tallies.pxi
    series.py       the same counts, for Prometheus
    collect.py      asks all nodes and clients of a cluster for it, without subscribing to anything
    summary.py      turns two such snapshots into topics, subscriptions, services and links, with rates
    findings.py     names the likely mistakes in a summary
"""
