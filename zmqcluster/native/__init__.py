"""The parts of the compiled core, the other extension modules, and the Python that they call.

Start with _core.pyx. That file has the mailbox, the run queue and the dispatch, and includes and describes these files:

    process/             a process: its state, its calls, and how it runs
    durable/             servers that save their state
    scheduler/           the processes of one node
    connection/          the connection to another node
    bus/                 the path of the messages and requests of a Bus
    named_tuples.pxi     creates named tuples without calling their class
    slot_templates.pxi   creates instances of classes with slots without calling their class
    timer_wheel.pxd      the timing wheel

Extension modules of their own:

    codec.pyx            encodes and decodes messages
    encoding/            the files that codec.pyx includes
    ids.pyx              ``Pid`` and ``Ref``
    hash_ring.pyx        the consistent-hash ring
    effects.pyx          the effects of protocol cores
    frame_io.pyx         passes frames between the core and a transport
    long_payload.pyx     long payloads, which are passed on without a copy
    viewed_slots.pxi     keeps the views of shared memory valid in a forked child; a part of long_payload.pyx
    heartbeat.pyx        the heartbeat thread, which needs no GIL
    lease_table.pyx      the leases of strong names, for the heartbeat thread

The Python of the codec:

    message_types.py     the classes that can be sent, each with its tag
    wire_names.py        the names of classes and functions on the wire
    shapes/              takes the values of a message class apart, and puts the values together again
    extension_types.py   the types that msgpack lacks
    newer_types.py       the types that an earlier release cannot encode
    base_values.py       the subclasses of str, dict and list, which a Bus sends as their base
    pandas_scalars.py    the scalars of pandas, which are sent as a datetime, a timedelta or None
    json_number.py       a number of JSON with more digits than a float holds
    notes.py             additions to an encoded value, such as the names of its fields
    encode_errors.py     says which part of a value cannot be sent, and why
    annotations.py       the classes that an annotation names
    declarations.py      lets a class that an annotation names be sent without ``@message``
    declared_classes.py  finds the classes that annotations name, with their subclasses and fields
    reachable_code.py    the attributes that a hook such as ``__post_init__`` may use

The Python of the core:

    data_copies.py       copies the messages that cannot be encoded
    mutability.py        tells which hashable classes are mutable, for the rollback of a durable state
    declared_errors.py   the errors with which a method may refuse a call
    error_copies.py      copies declared errors for callers on other nodes
    brief_text.py        the short text of a request or a value, for errors
    plain_function.py    the coroutine of a process whose function is not async
    timer_failed.py      the exit reason of a durable server whose alarm or letter has raised
"""
