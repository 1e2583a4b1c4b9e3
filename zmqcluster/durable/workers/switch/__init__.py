"""The change of the number of shards in a running cluster, also from none and back to none.

A *layout* is a number of shards, and a *switch* is the change from one to another. The nodes first agree on the new
number. Each key then goes over to the new layout once its former shard, or its worker without a shard, has ended.

    protocol/agreement.py   decides which number of shards is in use; no I/O
    server.py               exchanges the nodes' reports, and ends the shards and workers of former layouts
"""
