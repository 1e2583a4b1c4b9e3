"""Stored queues: ``enqueue`` and ``consume``. stores/queues has the tables and the transactions.

    enqueue ── commit ──> the store <── one transaction: acknowledge, and fetch the next ── a free consumer
        └── wakes, over the node's connections ──> one idle consumer

Correctness depends on the store alone. Without a wake-up, a consumer finds its work at its next heartbeat.

Producers:

    enqueue.py      the caller of ``enqueue``
    enqueue_many.py the caller of ``enqueue_many``, which checks its iterables and commits in chunks
    message_ids.py  generates and checks ids, and decides whether a message whose id is in use is a duplicate
    chunk.py        hands enqueued messages to the appender, and waits for their commit
    appender.py     commits the messages of concurrent callers together
    group_commit.py one such commit, which then wakes consumers and publishes the copies for subscribers

Consumers:

    options.py      checks the arguments of ``consume``, and creates the stored queue
    consumer.py     runs one consumer's transactions and attempts, and stops it
    planner.py      decides what each transaction of a consumer saves and fetches
    attempts.py     calls a consumer's handler
    retries.py      decides between a retry and a dead letter, and writes the error that is stored
    poison.py       isolates a message that may be killing its programs or their process pools
    throttle.py     slows down a consumer whose attempts all fail
    leases.py       decides when another consumer's leases have ended; reclaiming.py returns the leased messages

Both:

    wakeups.py      finds an idle consumer for new work
    handle.py       what ``bus.stored_queue`` returns
    control.py      counts, cancels and retries messages for ``bus.stored_queue``, and waits for a queue or a batch
    bus_queues.py   the stored queues of one Bus: its appender, its timers, and its share of the node's resources
    node_queues.py  the resources for stored queues that the Buses of one node share
"""
