"""Commits: sends the changes of all durable servers of a node to the store, in one transaction at a time.

A *change* is the new state of one server, with the rows and the stored messages that it has written. The store accepts
a change only if the state still has the *revision* that the server has loaded. Otherwise the instance is *stale*.

    committer.py        the queue of changes and loads, and one pass over that queue
    store_queries.py    the queue of the reads that are not loads, and how far the store is migrated
    staleness.py        the periods in which an instance may be stale
    store_requests.py   one request to the store, its retries in an outage, and the isolation of a row that fails
    pending_rows.py     the rows and the stored messages that a server has written, until they are committed
"""
