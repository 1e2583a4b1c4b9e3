"""Stored queues: ``enqueue`` and ``consume``. stores/queues has the tables and the transactions.

    enqueue ── commit ──> the store <── one transaction: finish the last, take the next ── a free member
        └── wakes, over the node's connections ──> the members

Correctness depends on the store alone. Without a wake-up, a member finds its work at its next poll.

    enqueue.py      the caller of ``enqueue``
    enqueue_many.py the caller of ``enqueue_many``, which commits in chunks
    appender.py     commits the messages of concurrent callers together
    group_commit.py one attempt at such a commit
    plan.py         checks the arguments of ``consume``, and stores its queue
    member.py       runs the turns of one member, and stops it
    planner.py      decides what each turn does
    tries.py        calls a member's function
    failures.py     decides what follows a failed try
    leases.py       decides when the lease of another member has ended
    wakeups.py      tells the members on other nodes of new work
    handle.py       what ``bus.stored_queue`` returns
    control.py      counts, joins, cancels and retries for that handle
    node_queues.py  what the Buses of one node share
"""
