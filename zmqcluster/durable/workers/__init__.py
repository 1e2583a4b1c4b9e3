"""Workers: durable servers that start on demand, and sleep when they are idle (virtual actors).

The workers of one class are a *kind*. A *host* is a node that runs them; a *client* only calls them. A *layout* is the
way in which they are placed: each by itself, or in groups that are called *shards*. A *letter* is a stored message, and
a *hint* tells a worker to read its letters.

    api.py              the public class ``Workers``
    supervisor.py       the processes of one kind of workers on one node, and their graceful shutdown

    call.py             the handle of a worker, and the tries of a call
    send_queue.py       the messages that wait for their workers, and the casts that are not confirmed yet
    letters.py          sends a letter, with the commit of the running handler or from outside a durable server
    follow/             reads the Log of a worker from any node, as it grows

    directory.py        the layout of workers, with or without shards, that is in force on a node
    starter.py          a worker as a destination, the start of a worker by a layout, and the layout without shards
    start_queue.py      refuses a call whose worker would start too late
    store_news.py       the problems of the store that the nodes report to a client
    shards.py           the layout with shards
    switch.py           changes the number of shards in a running cluster
    protocol/           the agreement of the nodes on that number; no I/O

    waker.py            starts sleeping workers for their alarms, letters and jobs, and passes on hints
    due_scan.py         the waker's processes: the periodic search of the store, and the server for other nodes' hints
    other_clusters.py   a cluster and an unconnected program on its store learn of each other
"""
