"""Transactional enqueue: ``enqueue.using(connection)`` inserts a letter in the user's own transaction.

A *letter* is a stored message to a worker. An *adapter* wraps the connection of one database library.

    send.py                 makes the letter, has the adapter insert it, and tells the receiver after the commit
    node_lookup.py          finds the node for code that runs outside of it, such as a view
    transaction.py          the interface of an adapter
    django_adapter.py       the adapter for Django
    psycopg_adapter.py      those for psycopg 3
    sqlalchemy_adapter.py   those for SQLAlchemy
"""
