"""Workers: durable servers that start on demand, and sleep when they are idle (virtual actors).

The workers of one class are a *kind*. A *host* is a node that runs them; a *client* only calls them. A *layout* is the
way in which they are placed: each by itself, or in groups that are called *shards*. A *letter* is a stored message, and
a *hint* tells a worker to read its letters.

    api.py              the public class ``Workers``
    supervisor.py       the processes of one kind of workers on one node, and their graceful shutdown

    call.py             the handle of a worker, and the tries of a call
    send_queue.py       the messages that wait for their workers, and the casts that are not confirmed yet
    on_commit.py        sends a letter with the commit of the running handler
    enqueue.py          sends a letter from outside a durable server
    follow/             reads the Log of a worker from any node, as it grows

    directory.py        the layout of workers, with or without shards, that is in force on a node
    starter.py          a worker as a destination, the start of a worker by a layout, and the layout without shards
    start_queue.py      refuses a call whose worker would start too late
    store_news.py       the problems of the store that the nodes report to a client
    shards/             the layout with shards
    switch/             changes the number of shards in a running cluster

    waker.py            starts sleeping workers for their alarms, letters and jobs, and passes on hints
    waker_server.py     the waker's process, which takes the hints of other nodes
    due_scan.py         the periodic search of the store for due work
    inbox_scan.py       finds the inboxes that have due letters, or are full
    revival.py          restarts a worker whose ``init`` registers handlers on a Bus
    stuck_handlers.py   warns of a handler that keeps alarms, letters or jobs waiting
    other_clusters.py   a cluster and an unconnected program on its store learn of each other
"""
