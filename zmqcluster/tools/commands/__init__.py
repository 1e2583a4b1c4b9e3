"""The commands of ``python -m zmqcluster``. Each has a file of its name.

    command.py         the base of a command: exit codes, common options and output
    all_commands.py    the list of all commands

Commands that run something:

    node.py            runs a node, or several
    up.py              runs the programs of a Procfile
    gateway.py         connects plain ZeroMQ sockets with a Bus
    config.py          prints the settings of a node
    cookie.py          generates a cookie
    demo.py            three nodes that survive a kill
    bench.py           measures the Bus
    lab.py             faults in a simulated cluster, in the browser
    chaos.py           faults in a real cluster

Commands that look at a running cluster:

    ls.py              lists nodes
    ping.py            measures the round trip to a node
    top.py             shows the processes of a node
    topics.py          lists scopes, topics, queues and services
    dashboard.py       shows the cluster in the browser
    doctor.py          finds out why nodes do not connect, or messages do not arrive

Commands that send and receive:

    tap.py             prints broadcasts
    pub.py             publishes a value, or replays a recording
    request.py         calls a service
    call.py            calls a server or a worker
    spawn.py           starts a process on a node

Commands for a store:

    queues.py          lists and repairs stored queues
    backups.py         ``backup`` and ``restore``
    upgrade.py         migrates a store
    workers/           the states, indexes, jobs, limits and mail of durable workers

What several commands share:

    chosen_cluster.py  finds the cluster and the nodes that a command looks at
    chosen_store.py    opens the store that the options or the settings name
    selection.py       keeps a mistake in the shell from selecting too much
    arguments.py       reads the values that people type for ``call``, ``spawn``, ``pub`` and ``request``
    command_bus.py     the Bus of ``pub`` and ``request``
    tap_lines.py       writes the lines of ``tap``, and reads them for ``pub``
"""
