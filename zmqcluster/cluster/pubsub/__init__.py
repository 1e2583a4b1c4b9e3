"""Publish and subscribe by topic.

    handle.py            ``PubSub``, the public class
    server.py            the processes of a ``PubSub`` on one node
    subscription.py      the record of a subscription, and the checks of topics
    subscriber_index.py  the subscribed processes of one node
    restarts.py          the ``Lagged`` of a subscriber that has crashed
    topics.py            the route of each topic
    listener.py          a subscription for code that is not a process

runtime/broadcasts carries the broadcasts between nodes, and runtime/subscribers.py bounds what waits for a subscriber.
"""
