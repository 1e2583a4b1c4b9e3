"""``workers[key].log.follow(after=position)``: the committed items of a Log, old ones and then new ones, on any node.

    reader.py ──its cursor──> follower.py <──a push, after the commit── publisher.py, on the worker's node
                                 └──> log_pages.py ──> the store

The position lives with the reader, and the store is the truth. A push only saves a read, so it may be lost or repeated.
The worker takes no part: it is not started, not kept awake, and not slowed down.
"""
