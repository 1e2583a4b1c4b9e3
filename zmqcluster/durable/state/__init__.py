"""The state of a running durable server, and what all of its features share.

A *feature* is a part that only some servers use, such as alarms, an inbox or jobs. It keeps its own *entries*, named
``zc.*``, in the state. A state is *settled* when a handler returns: it is then encoded, and queued for the next commit.
The *state writer* is the one object of a node that commits for its servers. This folder imports no feature.

    saved_state.py         the state of one server, as its features and its handlers see it, and ``after_commit``
    fields.py              which attributes of a class are saved, and their defaults
    state_format.py        the stored form of a state
    feature.py             the interface of a feature
    agenda.py              the timer for a server's later work, and the rules by which that work is retried
    rivals.py              when an instance leaves work to its rival across a partition, and the signs of life between
                           rivals
    tracing.py             the trace context of stored work
    state_writer.py        the state writer, the servers that are awake on a node, the gate of their starts, and what
                           features ask of ``Workers``
    walker.py              a slow walk over the stored states of a kind
    peer_requests.py       asks all other nodes, or finds a node that can answer
"""
