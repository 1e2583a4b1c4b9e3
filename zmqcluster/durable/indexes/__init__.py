"""Secondary indexes of durable servers. docs/internals/decisions/indexes.md has the design.

    a class    definition.py, keys.py          what an index is, and the bytes of an entry
               computed.py                     an index whose key is computed from attributes
    a commit   server_entries.py               the entries of a state, which are written with it
    a query    index.py, saved_attributes.py   reads entries, states and the catalog from one snapshot
               cursors.py                      the encrypted position between two pages
               job_search.py                   the same for the built-in index of jobs
    a deploy   catalog.py, hosts.py            which indexes are complete, and which ones each node maintains
               backfill.py                     keeps the catalog true, and makes an index complete

An *entry* is a key under which an index finds a server. A change of an indexed attribute adds its entries to the
server's commit. The *catalog* lists the indexes that are complete. A node withdraws from it the indexes that its code
lacks, before it commits anything. When all nodes that run a kind declare an index, one of them writes the missing
entries, which is the *backfill*.
"""
