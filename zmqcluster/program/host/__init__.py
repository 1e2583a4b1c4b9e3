"""The owner of the nodes that a program starts without ``zc.run``: those of a ``Background``, a client or a Bus.

    Background ──┐              ┌── the host's thread, from the first lease to the last
    client ──────┼──> Lease ────┤
    Bus ─────────┘              └── or a loop of the program, such as that of an AsyncBus

    node_host.py      ``HOST``: counts the leases, ends the leases at the exit, and forgets the leases after a fork
    lease.py          one node on a loop, from the node's start until its release
    host_thread.py    the nodes' thread and its event loop, and the wait for a loop that may be blocked
    log_relay.py      keeps the program's logging handlers out of the nodes' thread
    child_exit.py     the end of a child process, which runs no handlers of ``atexit``
    futures.py        the future that a caller shares with the loop
"""
