"""Shards: groups of workers that are placed together, so that only their node knows them.

Shards change only how a worker is found and started. The hash of its key selects a shard, and the registry has that
shard's node. A message goes to that node, to an *address* made of the kind and the key. There the shard's table has the
worker, or the worker is spawned, and the message waits in its mailbox while its state loads. A node without the shard
refuses the message as not run, so the sender asks the shard and retries.

A shard starts at its first use, or after a burst of first uses together with all others of its node. One query then
finds its workers that have a job, a letter or an alarm, and only their node wakes these. A worker that crashes restarts
on its node. A shard that moves stops its workers first; busy ones stay, registered by key, until they have finished.

    shard.py          a shard, the shards of one node, and the layout through which any node reaches their workers
    worker_start.py   the start of one worker in a shard
"""
