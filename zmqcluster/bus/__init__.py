"""``Bus`` and ``AsyncBus``: publish, subscribe, request and serve, from any Python program.

    endpoint.py      one open Bus, as its node sees it
    backlog.py       the messages that wait for the reader of one subscription
    receiver.py      fills a backlog, within the budget of the node
    retained.py      retained values, and the subscriptions that ask for them
    queue_member.py  a subscription that shares its topic with others
    values.py        payloads, and the decoder of a subscriber
    converters.py    check and convert values by the subscriber's type
    plain_values.py  values whose classes this program lacks
    services.py      ``serve`` and ``request``, with service_member.py, service_function.py and service_balancer.py

Routes, links and the ledger of losses are those of PubSub: see cluster/pubsub and runtime/broadcasts.
"""
