"""Three programs that differ in one choice: what a worker does while its cluster is partitioned.

    available   names stay available: each side of the partition runs each worker
    unique      names stay unique: a worker needs a majority of the nodes for its name
    majority    only the side with a majority runs workers

The partition lab shows them side by side. With ``--shards`` it runs a fourth, ``sharded``.
"""
