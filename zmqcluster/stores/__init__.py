"""Stores: the databases in which durable servers save their states, rows and stored messages.

    store.py           the interface of a store for states
    row_store.py       the interface of a store that also has rows and stored messages
    index_store.py     the interface of a store that also has secondary indexes
    store_address.py   parses the text of ``store=``
    open_store.py      opens the store that ``store=`` names

    sqlite/            a SQLite file, for the nodes of one host
    postgres/          PostgreSQL
    copies/            copies in the memory of the nodes
    memory.py          a store in memory, for tests
    queues/            the stored queues of the Bus, on SQLite and PostgreSQL

What the two SQL stores share:

    sql_store.py       the interface for the schema of SQLite and PostgreSQL stores
    migrations.py      the list of the migrations of SQLite and PostgreSQL stores
    sql_rows.py        the rows of states, and the tombstones of deleted states
    last_commit.py     detects a database that has gone back in time
    backup.py          the rows and the stored queues of a backup
    mail_insert.py     inserts a stored message through the program's own connection to PostgreSQL
"""
