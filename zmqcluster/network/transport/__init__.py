"""Transports: they move the frames of a node, and know nothing of its sessions or values.

    interface.py      what a node needs of a transport
    zeromq/           the real one: ROUTER/DEALER for sessions, and PUB/SUB for gossip
    memory/           the one of tests and the simulator

    direct_ipc/       connects the nodes of one host without libzmq's thread
    shared_memory/    carries their long messages
    listener/         accepts connections, and bounds them
    security/         cookies, keys and authentication
    addresses.py      resolves names, endpoints and ports
    inherited_sockets.py  closes the sockets that a forked child has inherited

    run_directory.py  the directories in which the nodes of one host and user meet
    name_lock.py      the lock there that gives a node's name one holder
    name_locks.py     those of one node, in all directories
    name_holder.py    tells from a lock that a node has exited
    node_entry.py     reads the entry of a node there
"""
