"""Logs and Tables: attributes of a durable server whose items are rows in the store, and are read on demand.

A *collection* is the rows of one Log or Table. The state holds only its *head*, a small description of it. What a
handler writes to a collection is committed together with the state.

    log.py             ``Log``, an append-only list
    table.py           ``Table``, an ordered mapping
    collection.py      the base of ``Log`` and ``Table``: reads rows, checks their use, and deletes large ranges
    declarations.py    how a class declares Logs and Tables, and what happens when a saved state has other ones
    stored_format.py   the stored form of heads, keys and values
    saved_rows.py      ``zc.states``: read-only views for code outside the server
"""
