"""Stored queues: ``enqueue`` and ``consume``. stores/queues has the tables and the transactions.

    enqueue ── commit ──> the store <── one transaction: acknowledge, and fetch the next ── a free consumer
        └── wakes, over the node's connections ──> one idle consumer

Correctness depends on the store alone. Without a wake-up, a consumer finds its work at its next heartbeat.

    enqueue.py      the caller of ``enqueue``
    enqueue_many.py the caller of ``enqueue_many``, which commits in chunks
    iterables.py    refuses a table as the values of ``enqueue_many``, and columns in different orders
    message_ids.py  generates and checks ids
    reused_ids.py   decides whether a message whose id is in use is a duplicate, or raises KeyReused
    chunk.py        hands enqueued messages to the appender, and waits for their commit
    shared_timer.py one timer for the tasks that wait for a commit
    appender.py     commits the messages of concurrent callers together
    group_commit.py one attempt to commit the messages of concurrent callers
    store_check.py  refuses a message without a queue while a peer consumes from another store
    announcer.py    wakes consumers after a commit, and publishes the copies for subscribers
    options.py      checks the arguments of ``consume``, and creates the stored queue
    consumer.py     runs one consumer's transactions and attempts, and stops it
    attempts.py     calls a consumer's handler
    retries.py      decides between a retry and a dead letter
    broken_pools.py decides whether a broken process pool counts against a message
    error_text.py   what a failed attempt leaves in the store
    planner.py      decides what each transaction of a consumer does
    fetching.py     alternates between new messages, delayed messages and retries
    poison.py       isolates a message that may be killing its programs
    throttle.py     slows down a consumer whose attempts all fail
    saving.py       keeps outcomes until they are saved, and splits a transaction that fails
    leases.py       decides when another consumer's leases have ended; reclaiming.py returns the leased messages
    activity.py     counts the attempts of a consumer for the dashboard
    wakeups.py      finds an idle consumer for new work
    handle.py       what ``bus.stored_queue`` returns
    control.py      counts, cancels and retries messages for ``bus.stored_queue``
    joining.py      waits for a queue, or for a batch of its messages
    bus_queues.py   the stored queues of one Bus: its appender, and its share of the node's resources
    node_queues.py  the resources for stored queues that the Buses of one node share
"""
