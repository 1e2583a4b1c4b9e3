"""Django's ORM on a node. Only a program that has imported Django imports this folder.

    plain step, to_thread ──> the node's thread pool ──┐
                                                       ├──> ConnectionLender ──> a ConnectionSet for each function
    async ORM, sync_to_async ──> HandlerThreads ───────┘
"""
