"""``Bus`` and ``AsyncBus``: publish, subscribe, request and serve, from any Python program.

    blocking.py            ``Bus``; asynchronous.py has ``AsyncBus``, and message.py ``Message``
    checks.py              errors for bad arguments; awaits.py has those for a missing or surplus ``await``
    late_imports.py        imports the code of each feature at its first use
    reruns.py              a cell of a notebook replaces the servers and handlers of its earlier runs

    lifetime.py            when a Bus starts and closes; signals.py ends ``bus.wait()``
    placement.py           chooses its node; shared_node.py runs one that Buses have started, and own_node.py makes it
    session.py             one Bus on its node, from the start to the end; closing.py has the steps of a close
    portal.py              connects callers in any thread with the node's loop, through outbox.py
    endpoint.py            one open Bus, as its node sees it

    publisher.py           the caller of ``publish``; headers.py checks and encodes its headers
    log_calls.py           recognises a handler of logging, which must not wait
    retained.py            the retained values of a publisher
    payloads.py            decodes a value without a type, and values.py one with a type

    subscriptions.py       the block of a subscription; subscription_block.py handles its gaps and errors
    subscription_plan.py   its checked arguments
    backlog.py             the messages that wait for its reader; gap_counts.py counts its gaps
    receiver.py            fills a backlog, within the budget of the node
    topic_receiver.py      a subscription without a queue, which asks for retained values
    queue_member.py        a subscription that shares its topic with others; holders.py judges its last message
    subscribers.py         ``subscribers``

    message_handler.py     ``on``; program_watch.py has ``watch_programs``
    background_calls.py    how both stop; callbacks.py calls their functions
    handlers.py            what both return, and the stop of all at a close
    failure_log.py         bounds the log of failed calls and requests

    pending_request.py     the caller of a request; service_caller.py finds its server, and has its errors
    services.py            ``serve``; function_kinds.py tells generators and async functions from plain ones
    service_member.py      one server, with service_function.py; call_errors.py has its errors for wrong arguments
    streams.py             the block of ``stream``; service_reading.py is that on the node's loop
    service_generator.py   the server's end of a stream; generator_steps.py runs its generator

What each message needs is in the core: native/bus has the picture of its path.
Routes, links and the ledger of losses are those of PubSub: see cluster/pubsub and runtime/broadcasts.
What a subscription has missed is sent again by runtime/broadcasts/replay.
"""
