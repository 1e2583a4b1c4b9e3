"""Transports: they move the frames of a node, and know nothing of its sessions or values.

    interface.py      what a node needs of a transport
    zeromq/           the real transport: ROUTER/DEALER for sessions, and PUB/SUB for gossip
    memory/           the transport of tests and of the simulator

    direct_ipc/       connects the nodes of one host without libzmq's thread
    shared_memory/    carries long messages between the nodes of one host
    listener/         accepts connections, and limits their number
    security/         cookies, keys and authentication
    addresses.py      resolves names, endpoints and ports
    inherited_sockets.py  closes the sockets that a forked child has inherited

    run_directory.py  the directories in which the nodes of one host and user meet
    name_lock.py      the lock in a run directory that gives a node's name one holder
    name_locks.py     the name locks of one node, in all run directories
    name_holder.py    tells from a name lock that a node has exited
    node_entry.py     reads the entry of a node in a run directory
"""
