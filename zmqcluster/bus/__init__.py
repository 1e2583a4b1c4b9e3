"""``Bus`` and ``AsyncBus``: publish, subscribe, request and serve, from any Python program.

    blocking.py      ``Bus``; asynchronous.py has ``AsyncBus``, and message.py ``Message``
    publisher.py     the caller of ``publish``; pending_request.py is the caller of a request
    headers.py       checks and encodes the headers of a message
    subscriptions.py the block of a subscription; subscription_block.py handles its gaps and errors
    subscription_plan.py  the checked arguments of a subscription
    message_handler.py  ``on``; handlers.py has its handle, background_calls.py its stop, and callbacks.py its calls
    program_watch.py ``watch_programs``; subscribers.py has ``subscribers``
    checks.py        errors for bad arguments; awaits.py has those for a missing or surplus ``await``
    lifetime.py      when a Bus starts and closes
    late_imports.py  imports requests, servers, subscriptions and handlers at their first use
    reruns.py        a cell of a notebook replaces the servers and handlers of its earlier runs
    placement.py     chooses its node; shared_node.py runs one that Buses have started, and own_node.py makes it
    session.py       one Bus on its node, from the start to the end; closing.py has the steps of a close
    portal.py        connects callers in any thread with the node's loop, through outbox.py
    log_calls.py     recognises a handler of logging, which must not wait
    signals.py       ends ``bus.wait()``
    endpoint.py      one open Bus, as its node sees it
    backlog.py       the messages that wait for the reader of one subscription; gap_counts.py counts its gaps
    receiver.py      fills a backlog, within the budget of the node
    retained.py      the retained values of a publisher
    topic_receiver.py  a subscription without a queue, which asks for them
    queue_member.py  a subscription that shares its topic with others; holders.py judges its last message
    payloads.py      decodes a value without a type, and values.py one with a type
    services.py      ``serve``; service_caller.py finds the servers for requests, and has their errors
    service_member.py  one server, with service_function.py
    call_errors.py   its errors for wrong arguments; failure_log.py logs its failed requests
    service_generator.py  the server's end of a stream; generator_steps.py runs its generator
    streams.py       the block of ``stream``; service_reading.py is that on the node's loop
    function_kinds.py  tells generators and async functions from plain ones

What each message needs is in the core: native/bus has the picture of its path.
Routes, links and the ledger of losses are those of PubSub: see cluster/pubsub and runtime/broadcasts.
What a subscription has missed is sent again by runtime/broadcasts/replay.
"""
