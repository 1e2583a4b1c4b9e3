"""``Bus`` and ``AsyncBus``: publish, subscribe, request and serve, from any Python program.

    blocking.py       ``Bus``; asynchronous.py has ``AsyncBus``, and message.py ``Message``
    features.py       imports each feature of ``Bus`` at its first use
    checks.py         errors for bad arguments; awaits.py has the errors for a missing or surplus ``await``
    shared_docstrings.py  completes the docstrings of ``AsyncBus`` from those of ``Bus``

    lifecycle/        when a Bus starts and closes, and which node it uses
    portal.py         connects callers in any thread with the node's loop, through outbox.py
    endpoint.py       one open Bus, as its node sees it; scope.py has all Buses of one scope on that node

    publisher.py      the caller of ``publish``; headers.py checks and encodes a message's headers
    waiting_calls.py  the calls of ``publish`` that have to wait for a subscription
    peer_wait.py      waits until the relevant peers have answered a question, and returns the silent peers
    queue_groups.py   the queue groups that a Bus remembers after their consumers have gone
    retained.py       the retained values of a publisher
    payloads.py       decodes a value without a type; values.py decodes a value with a type

    subscriptions/    ``subscribe`` and ``subscribers``
    handlers/         ``on`` and ``watch_programs``
    services/         ``serve``, ``request`` and ``stream``
    stored_queues/    ``enqueue`` and ``consume``
    failure_log.py    bounds the log of failed handlers and requests
    reruns.py         code that runs again replaces the servers and handlers of its earlier runs, or warns

What each message needs is in the core: native/bus has the picture of its path.
Routes, links and the ledger of losses are those of PubSub: see cluster/pubsub and runtime/broadcasts.
What a subscription has missed is sent again by runtime/broadcasts/replay.
"""
