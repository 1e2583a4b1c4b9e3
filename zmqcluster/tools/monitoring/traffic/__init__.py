"""The traffic of Buses and PubSubs: who sends how much to whom, and what is wrong with it.

report.py         what one node reports: totals
details.py        and beside them: durations, timeouts, gaps, hangs and silences
node_counts.py    reads the report from the node's counters, which are in native/scheduler/tallies.pxi
node_details.py   reads the details
hangs.py          tells a call that hangs from a slow one, and a silence from a pause
series.py         the same counts, for Prometheus
loop_reads.py     hands its reads to the node's loop on a free-threaded Python

collect.py        asks all nodes and clients of a cluster for them, without subscribing to anything
blocked_loop.py   explains why a program of this host does not answer
snapshot.py       their answers
summary.py        turns two snapshots into the topics, subscriptions, services and links of rows.py
stored_queues.py  what nodes report of stored queues, and its sum
program_names.py  the short names of nodes
findings.py       names the likely mistakes in a summary
checks/           finds each kind of them
"""
