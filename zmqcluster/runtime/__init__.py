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
    topologies.py         the list of a node's topologies, which find other nodes
    isolation.py          notices a node that has never found a peer
    old_nodes.py          notices peers whose release is too old

    subscribers.py        bounds what waits for a subscriber
    stuck_subscribers.py  chooses the subscribers that lose their backlog when the node has no room
    overload.py           reports what was refused, dropped or paused
    totals.py             the counters that outlast subscriptions, handlers and servers
    fairness.py           keeps a loop around an await from blocking the event loop
    loop_lag.py           measures how late the event loop runs
    loop_watchdog.py      logs a block of the event loop, with its cause; loop_stack.py finds the line

    thread_pool.py        the threads for the program's blocking code
    computing.py          notices the functions that compute in the thread pool
    thread_stack.py       reads the stack of another thread
    forked_child.py       keeps a child of ``os.fork`` from running its parent's node

    lazy_nodes.py         lists the nodes that start at their first use
    current_test.py       the running test, which hosts the nodes that start at their first use
    workers_node.py       the node with the program's workers, for the functions of a Bus
    extras.py             the error for an extra that is not installed
    introspection.py      reads bytecode, frames, and the private names of the standard library
    log_escaping.py       escapes the arguments of log records
"""
