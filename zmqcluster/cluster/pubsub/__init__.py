"""Publish and subscribe by topic.

    handle.py            ``PubSub``, the public class, with its listeners and the ``Lagged`` of restarted subscribers
    server.py            the processes of a ``PubSub`` on one node
    subscription.py      the record of a subscription, and the checks of topics
    subscriber_index.py  the subscribed processes of one node
    topics.py            the route of each topic

runtime/broadcasts carries the broadcasts between nodes, and runtime/subscribers.py bounds what waits for a subscriber.
"""
