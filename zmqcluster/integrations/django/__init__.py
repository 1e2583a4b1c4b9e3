"""Django on a node: its database connections, its caches and its active language.

    plain step, to_thread ──> the node's thread pool ──┐
                                                       ├──> ConnectionLender ──> a ConnectionSet for each function
    async ORM, sync_to_async ──> HandlerThreads ───────┘

Other folders import only these two modules, which do not import Django:

    detection.py        returns the ``DjangoIntegration``, if the program uses Django
    private_names.py    the private names of Django that the package relies on

Only a program that has imported Django imports the rest:

    integration.py      ``DjangoIntegration``: all that nodes, jobs and the test kit do for Django
    handler_threads.py  the threads in which ``sync_to_async`` and the async ORM run on a node
    connections.py      lends database connections to each function in a thread
    caches.py           lends the clients of caches to each function in a thread, behind ``caches[alias]``

The backend for ``django.tasks`` is zmqcluster/django, whose import loads durable workers.
"""
