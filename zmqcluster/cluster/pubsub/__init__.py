"""Publish and subscribe by topic.

    handle.py              ``PubSub``, the public class
    topics.py              the subscriptions of one node, and the route of each topic
    listener.py            a subscription for code that is not a process
    protocol/patterns.py   finds the patterns that match a topic

runtime/broadcasts carries the broadcasts between nodes, and runtime/subscribers.py bounds what waits for a subscriber.
"""
