"""The behaviours of Erlang's OTP and of Elixir: servers, supervisors and tasks. They need no cluster.

    gen_server.py              ``GenServer``: a process with state that answers requests, one at a time
    server/                    a GenServer's start, callbacks and crash report, and its interface to durability
    streams/                   methods that reply with a stream
    requests.py                requests to many servers at once
    sys.py                     inspects, suspends and traces a running server
    agent.py                   ``Agent``: a server that keeps one value
    state_machine.py           ``StateMachine``: a server whose states are methods
    state_machine_events.py    the events, actions and timers of a state machine

    supervisor.py              ``Supervisor``: starts its children in order, and restarts them
    dynamic_supervisor.py      ``DynamicSupervisor``: children that are started on request
    partition_supervisor.py    ``PartitionSupervisor``: several equal children, chosen by a key
    supervision/               what supervisors share: the table of children, their starts and their stops
    child_spec.py              how a child is started, restarted and stopped
    backoff.py                 the delay before a restart
    application.py             ``Application``: a supervision tree with a name and dependencies

    task.py                    ``Task``: one function in a process of its own
    task_supervisor.py         ``TaskSupervisor``: a supervisor of tasks
    task_stream.py             applies a function to many items in parallel
    erpc.py                    runs a function on another node

    registry.py                ``Registry``: keys for the processes of this node
    registry_table.py          the table of a ``Registry``, and the locks of its keys
    shared.py                  ``@shared``: a resource that exists once on each node
"""
