"""The node: the processes of one event loop, and their connections to other nodes.

The compiled core does what each message needs. This folder owns it, and decides all that is rare.

    node.py               ``Node``, which owns everything else in this folder
    node_options.py       the options of a node
    node_loop.py          ties a node to its event loop and thread
    scheduler_hooks.py    what the core reports to a node, and asks of a node
    lifecycle/            the run of a node with its program: start, signals and graceful shutdown
    process.py            the functions of processes: spawn, send, receive, link, monitor, exit
    current_node.py       the functions of the current node
    wall_clock.py         the node's wall clock, which follows virtual time in tests
    backoff.py            the delay before the next try of failed work, and ``Retry-After``

    connections/          sessions, gossip, failure detection and lost peers, on a transport
    broadcasts/           broadcasts between nodes, and the reports of their losses
    remote/               runs functions for other nodes
    barrier.py            waits until each peer has answered a request
    topologies.py         a node's topologies, which find other nodes, and the warning if they find none
    old_nodes.py          notices peers whose release is too old

    subscribers.py        bounds what waits for a subscriber
    overload.py           reports what was refused, dropped or paused
    fairness.py           keeps a loop around an await from blocking the event loop
    metrics.py            the lag of the event loop, and the counters that outlast subscriptions, handlers and servers
    loop_watchdog.py      logs a block of the event loop, with its cause and its line

    thread_pool.py        the threads for the program's blocking code
    computing.py          notices the functions that compute in the thread pool
    forked_child.py       keeps a child of ``os.fork`` from running its parent's node

    lazy_nodes.py         finds the nodes that start at their first use, the node of the workers, or that of a test
    extras.py             the error for an extra that is not installed
    introspection.py      reads bytecode, frames, the stacks of threads, and the private names of the standard library
    log_escaping.py       escapes the arguments of log records
"""
