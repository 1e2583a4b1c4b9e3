"""Transactional enqueue: ``enqueue.using(connection)`` inserts a letter in the user's own transaction.

    the caller's thread    send.py ──────────────────> INSERT ... COMMIT ──> the framework's hook
    the node's loop           └──> outbox.py: the letter ──┘                     └──> a hint to the receiver

It never commits, and never retries. The hint may be lost, because the scan finds every letter.
A store that is not PostgreSQL cannot join the transaction: the hook then enqueues the letter.
"""
