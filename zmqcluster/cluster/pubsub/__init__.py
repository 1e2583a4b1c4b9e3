"""Publish and subscribe by topic.

    handle.py        ``PubSub``, the public class
    server.py        its processes on one node
    subscription.py  the record of a subscription, and the checks of topics
    topics.py        the subscriptions of one node, and the route of each topic
    listener.py      a subscription for code that is not a process

runtime/broadcasts carries the broadcasts between nodes, and runtime/subscribers.py bounds what waits for a subscriber.
"""
