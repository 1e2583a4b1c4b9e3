"""Secondary indexes of durable servers. docs/internals/decisions/indexes.md has the design.

    index.py              ``Index``: a query reads entries, states and the catalog from one snapshot
    job_search.py         the queries of the built-in index of jobs
    saved_attributes.py   the attributes that a server would have after loading its state
    definition.py         the index of a class, and the bytes of an entry
    maintenance.py        the entries that are committed with a state, and which indexes each node maintains
    catalog.py            which indexes are complete
    backfill.py           keeps the catalog true, and makes an index complete

An *entry* is a key under which an index finds a server. A change of an indexed attribute adds its entries to the
server's commit. The *catalog* lists the indexes that are complete. A node withdraws from it the indexes that its code
lacks, before it commits anything. When all nodes that run a kind declare an index, one of them writes the missing
entries, which is the *backfill*.
"""
