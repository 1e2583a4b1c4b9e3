"""Durable servers and workers: servers whose state is committed to a store before a reply shows a change.

A *durable server* is a GenServer whose class says ``durable=``. Its *state* is its annotated attributes, and is saved
under a *key*: the *kind* of the class, and the server's name. A *worker* is a durable server that starts on demand, and
*sleeps* when it is idle. An *instance* is one running process of a server. It is *stale* if another instance has
committed a later state; the store then refuses its changes. A *feature* is a part that only some servers use, such as
alarms, an inbox or jobs.

Each entry imports only those above it in this list:

    commit/      sends the changes of all servers of a node to the store
    state/       the state of one running server, and what its features share
    rows/        Logs and Tables, whose items are rows beside the state
    alarms.py    timers that are saved with the state
    once/        calls that count once for each idempotency key
    mail/        letters: stored messages between workers
    jobs/        long work in saved steps, beside the mailbox
    indexes/     finds servers by their attributes
    cleanup/     deletes stored rows and states that are no longer needed
    server/      the start and the end of a durable server
    workers/     finds, starts and wakes workers in a cluster
    limits/      concurrency and rate limits for jobs
    assembly.py  puts the features of durable servers together, for a class and for a node

The layers below import this package only at the definition of a class that says ``durable=``.
"""
