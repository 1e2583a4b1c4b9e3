"""``Bus`` and ``AsyncBus``: publish, subscribe, request and serve, from any Python program.

    blocking.py      ``Bus``; asynchronous.py has ``AsyncBus``, and message.py ``Message``
    publisher.py     the caller of ``publish``; pending_request.py is the caller of a request
    subscriptions.py the block of a subscription; reader.py takes its messages
    checks.py        errors for bad arguments; awaits.py has those for a missing or surplus ``await``
    lifetime.py      when a Bus starts and closes
    reruns.py        a cell of a notebook replaces the servers of its earlier runs
    placement.py     its node and that node's thread; own_node.py makes a node
    session.py       connects callers in any thread with the node's loop, through outbox.py
    waiting.py       how threads and tasks wait; signals.py ends ``bus.wait()``
    futures.py       the future of a caller that waits for the loop
    endpoint.py      one open Bus, as its node sees it
    backlog.py       the messages that wait for the reader of one subscription
    receiver.py      fills a backlog, within the budget of the node
    retained.py      retained values, and the subscriptions that ask for them
    queue_member.py  a subscription that shares its topic with others
    values.py        payloads, and the decoder of a subscriber
    services.py      ``serve`` and ``request``; service_balancer.py chooses a server
    service_member.py  one server, with service_queue.py and service_function.py

Routes, links and the ledger of losses are those of PubSub: see cluster/pubsub and runtime/broadcasts.
"""
