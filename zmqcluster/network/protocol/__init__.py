"""The protocols between nodes, and what all protocol cores share.

A *protocol core* is a state machine without a clock, socket, asyncio or randomness of its own. It is told what has
happened, and returns *effects*, which its *driver* performs. The cores of a feature are in that feature's folder.

    session/           the handshake, and the life of the connection to one peer
    failure_detector/  decides that a peer is down
    replication/       a map that all nodes have, and in which each node writes its own entries
    node_events.py     ``NodeUp``, ``NodeDown`` and ``Gossip``
    patience.py        decides when a slow node stops slowing down the nodes that write to it
    timing.py          ``Timing``: the intervals and timeouts of a node
    restart_policy.py  when a supervised child in the cluster is restarted

    effects.py         the effects and the interface of a protocol core
    core_driver.py     the base class of the drivers of protocol cores, and the pacing of their transfers
    backlog.py         splits long work into steps, between which the event loop runs
    transfer.py        a transfer: a long series of messages for one peer
    aligned_timers.py  makes periodic timers fire together
"""
