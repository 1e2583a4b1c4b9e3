"""Secondary indexes of durable servers. docs/internals/decisions/indexes.md has the design.

a commit     definition.py, server_entries.py    the entries of a state, written with it
a query      index.py, query.py, hits.py         reads entries, states and the catalog from one snapshot
a deploy     node_indexes.py, backfill.py        keep the catalog true, and make an index complete
"""
