"""Features that span the cluster: topics, groups, names and supervision. Each node that uses one runs a part of it.

A *scope* is the name of one instance of a feature, as in ``PubSub("market")``. A *replica* is the server that keeps a
copy of a scope's table on one node, so that lookups are local. In a feature's folder, ``handle.py`` is usually the
public class, ``server.py`` its process, and ``protocol/`` its protocol cores.

    pubsub/             publish and subscribe by topic, also for a Bus
    groups/             process groups, and presence
    registry/           names that every node knows, and that stay available during a partition
    strong_registry/    names and locks that a majority leases, so that each name has one holder
    supervisor/         processes that run once in the cluster, and restart elsewhere when their node is lost
    keyring.py          rotates the cookie of a running cluster

    replica.py          the base class of replicas, which runs a protocol core
    map_replica.py      the replica of a map in which each node writes only its own entries
    replica_keys.py     the keys under which a node keeps the cores of its replicas
    shared_keys.py      refuses a name, lock or group whose identity would depend on the order of a class's fields
"""
