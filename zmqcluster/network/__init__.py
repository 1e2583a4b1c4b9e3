"""The network between nodes: how they find each other, their links, and the gossip channel.

    discovery/        the topologies, which find other nodes
    transport/        moves frames: ROUTER/DEALER links and PUB/SUB gossip, or memory in tests
    wire/             the formats of the frames that nodes exchange
    protocol/         sessions, failure detection and replication, without I/O
    node_identity.py  the name, incarnation and capabilities that a node announces
    etcd/             a client for etcd, which discovery and the strong registry share
"""
