"""Transactional enqueue: ``enqueue.using(connection)`` inserts a letter in the user's own transaction.

send.py makes the send, node_lookup.py finds the node for it, and each library has an adapter.
"""
