"""The ways in which a program gets a node, and the settings of that node.

    run.py             ``zc.run`` and ``zc.running``: a node on the program's event loop
    background.py      ``zc.Background``: a node in a thread, for code without an event loop
    client.py          ``zc.client``: a node that calls workers and runs none
    running_node.py    completes the options of each such node, and runs the node during a block
    host/              owns the nodes of a ``Background``, a client and a Bus: their thread, forks and the exit
    load.py            imports the application that the command line names

    node_arguments.py  the arguments that the program gives, and what a test may override
    real_store.py      refuses the program's real store in a test, and in a test's subprocess
    settings.py        the arguments of a node that come from the environment or a settings file
    client_options.py  the options of a client's node

    iteration.py       iterates from another thread over an async iterable of the node
    event_stream.py    a stream or a followed Log as server-sent events
    lifespan.py        runs a client or a Bus during the lifespan of an ASGI application
    web_server.py      the state of the web server that runs this process, and the last casts before uvicorn exits
"""
