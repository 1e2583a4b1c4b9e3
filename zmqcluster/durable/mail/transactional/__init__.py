"""Transactional enqueue: ``enqueue.using(connection)`` inserts a letter in the user's own transaction.

A *letter* is a stored message to a worker. An *adapter* wraps the connection of one database library.

    send.py                 makes a letter, has the adapter insert the letter, and tells the receiver after the commit
    transaction.py          the interface of an adapter
    django_adapter.py       the adapter for Django
    psycopg_adapter.py      the adapters for psycopg 3
    sqlalchemy_adapter.py   the adapters for SQLAlchemy
"""
