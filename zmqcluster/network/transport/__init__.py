"""Transports: they move the frames of a node, and know nothing of its sessions or values.

    interface.py      what a node needs of a transport
    zeromq/           the real transport: ROUTER/DEALER for sessions, and PUB/SUB for gossip
    memory/           the transport of tests and of the simulator

    direct_ipc/       connects the nodes of one host without libzmq's thread
    shared_memory/    carries long messages between the nodes of one host
    security/         cookies, keys and authentication

    addresses.py      resolves names, endpoints and ports
    listener.py       the tcp port and the ipc paths at which a node listens
    connection_guard.py  limits the accepted connections, and reports refusals
    fd_limit.py       the limit on file descriptors

    run_directory.py  the directories in which the nodes of one host and user meet
    name_lock.py      the locks that give a node's name one holder, and that tell when a node has exited
    node_entry.py     reads the entry of a node in a run directory
"""
