"""``workers[key].log.follow(after=position)``: the committed items of a Log, old ones and then new ones, on any node.

    reader.py ──its cursor──> follower.py <──a push, after the commit── publisher.py, on the worker's node
                                 └──> log_pages.py ──> the store

The position lives with the reader, and the store is the truth. A push only saves a read, so it may be lost or repeated.
The worker takes no part: it is not started, not kept awake, and not slowed down.

A *cursor* is a reader's position, and a *page* is the next items. Each node tells all nodes that run the workers which
Logs it follows. After a commit, the worker's node *pushes* the new items once to each of those nodes. Old items and
gaps are read from the store, in one batch for the node; a node without a store asks one that runs the workers. The
followed Logs are also checked in the store every 5 s, and after the loss of a node.

    reader.py      the iterator of ``follow``
    follower.py    serves all readers of one kind on a node
    publisher.py   pushes the committed items of one kind from a node
    log_pages.py   reads a page of a Log from the store
"""
