"""The life of a Bus. Each time that it starts, it gets a new *attachment* to a node.

    lifetime.py      when a Bus starts and closes
    signals.py       ends ``bus.wait()`` and ``with`` blocks; busy_loops.py lets their loops finish a message first
    attachment.py    one Bus on its node, from the start to the end; closing.py has the steps of a close
    node_choice.py   chooses the node of a Bus; callers.py finds a caller's node, and whether the caller is a server
    supervised.py    an AsyncBus as the child of a supervisor
    shared_node.py   runs the node that Buses have started; own_node.py creates that node
    service_loop.py  stops an async service whose event loop ends before its node
    job_reporter.py  tells ``up --until`` when the Bus is ready, and when it has finished its messages
    unfinished_tasks.py  waits until queue groups have finished what the Bus has sent to them with ``wait=True``
"""
