"""The commands of ``python -m zmqcluster``. The file of a command is followed here by those that only help it.

    command.py            the base of a command: exit codes, common options and output
    all_commands.py       the list of all commands

Commands that run something:

    node.py               runs a node
    node_processes.py     the options ``--processes`` and ``--reload`` of ``node``
    up.py                 runs the programs of a Procfile
    gateway.py            connects plain ZeroMQ sockets with a Bus
    config.py             prints the settings of a node
    cookie.py             generates a cookie
    demo.py               three nodes that survive a kill
    lab.py                faults in a simulated cluster, in the browser
    chaos.py              faults in a real cluster

Commands that look at a running cluster:

    ls.py                 lists nodes
    ping.py               measures the round trip to a node
    top.py                shows the processes of a node
    topics.py             lists scopes, topics, queues and services
    dashboard.py          shows the cluster in the browser
    doctor.py             finds out why nodes do not connect, or messages do not arrive

Commands that send and receive:

    tap.py                prints broadcasts
    tap_lines.py          the forms of the lines that ``tap`` prints
    tapped_nodes.py       keeps ``tap`` connected to every node
    pub.py                publishes a value, or replays a recording
    recording.py          reads what ``tap`` has written
    request.py            calls a service
    host_cluster.py       the cluster's name, if the settings have none
    command_bus.py        the Bus of ``pub`` and ``request``
    shell_values.py       the values of ``pub`` and ``request``, as people type them
    running_scopes.py     whether any node runs the scope that a command names
    call.py               calls a server or a worker
    spawn.py              starts a process on a node
    arguments.py          the arguments of ``call`` and ``spawn``

Commands for a store:

    queues.py             lists and repairs stored queues
    states.py             lists, exports and imports saved states
    state_export.py       writes an export of saved states
    state_import.py       saves the states of an export
    export_file.py        the format of an export, and its reader
    export_edits.py       finds what a person has edited in an export
    backups.py            ``backup`` and ``restore``
    upgrade.py            migrates a store
    forget.py             deletes a saved state
    jobs.py               lists and repairs jobs
    job_selection.py      finds the jobs that a ``jobs`` command selects
    job_repairs.py        applies a repair to the selected jobs
    mail.py               lists and resolves stored messages
    repair_letters.py     commits the stored messages of a repair
    limits.py             lists and changes limits
    indexes.py            shows and rebuilds indexes
    find.py               prints the states that an index finds
    printed_values.py     finds the value of an index that a typed text stands for

What the commands for a store share:

    chosen_store.py       opens the store that the options or the settings name
    selection.py          keeps a slip of the shell from selecting too much
    readable_jobs.py      shows jobs without the classes of the program
    readable_letter.py    shows a stored message without the classes of the program
    readable_rows.py      shows Logs and Tables without the classes of the program
"""
