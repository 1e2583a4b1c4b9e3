"""Stores: the databases in which durable servers save their states, rows and stored messages.

    store.py           the interface of a store for states
    row_store.py       adds rows and stored messages
    index_store.py     adds secondary indexes
    store_address.py   parses the text of ``store=``
    open_store.py      opens the store that it names

    sqlite/            a SQLite file, for the nodes of one host
    postgres/          PostgreSQL
    copies/            copies in the memory of the nodes
    memory.py          a store in memory, for tests
    memory_tables.py   its rows, stored messages and index entries
    queues/            the stored queues of the Bus, on SQLite and PostgreSQL

What the two SQL stores share:

    sql_store.py       the interface for their schema
    migrations.py      the list of their migrations
    sqlite_row_ids.py  rebuilds a table for one of them
    sql_rows.py        the rows of states, and the tombstones of deleted ones
    last_commit.py     detects a database that has gone back in time
    backup_rows.py     the rows of a backup
    backup_queues.py   its stored queues
    mail_insert.py     inserts a stored message through the program's own connection to PostgreSQL
"""
