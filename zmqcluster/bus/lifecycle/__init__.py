"""The life of a Bus. Each time that it starts, it gets a new *attachment* to a node.

    lifetime.py      when a Bus starts and closes
    signals.py       ends ``bus.wait()`` and ``with`` blocks, and lets their loops finish a message first
    attachment.py    one Bus on its node, from its start through the steps of its close
    node_choice.py   chooses the node of a Bus, and runs the node that Buses share
    callers.py       finds a caller's node, and whether the caller is a server
    supervised.py    an AsyncBus as the child of a supervisor
    own_node.py      creates the node of a Bus whose caller has none
    service_loop.py  stops an async service whose event loop ends before its node
    job_reporter.py  tells ``up --until`` when the Bus is ready, and when it has finished its messages
    unfinished_tasks.py  waits until queue groups have finished what the Bus has sent to them with ``wait=True``
"""
