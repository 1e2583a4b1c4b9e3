"""The path of a Bus's messages in the core, from ``publish`` to the reader's loop. _core.pyx includes these files.

    any thread    publish ── encodes once ──> Delivery ──> outbox ──┐    a task on the loop skips an empty outbox,
                                                                    │    and so does a direct send
    node's loop   history <── gets its number <── route <───────────┘
                                                    ├──> sinks on this node
                                                    └──> links: to all, to one member of each queue, or conflated
                                                           ║
    peer's loop   backlog <── sink <── route <── Delivery <╝
                     │
    any thread       └──> __next__ or __anext__ ── decodes ──> Message

One ``Delivery`` stands for a message on each node. The outbox, the history and the backlogs are rings of references
to it, so its payload is never copied between them. The classes here hold what each message needs. Their subclasses in
bus/ and runtime/broadcasts/ are plain Python, and decide all that is rare.

    deliveries.pxi        a message, with its number and its time
    headers.pxi           the headers of a message, which precede the value in its payload
    gaps.pxi              a gap: the record that stands for lost messages, with their cause
    lock.pxi              the lock of an outbox or a backlog
    await_checks.pxi      finds out whether a caller awaits its result
    quick_coroutine.pxi   a coroutine that costs little unless it has to wait
    signal_pipe.pxi       wakes the sleeping main thread for a signal handler
    waiting.pxi           how threads and tasks wait for the loop, and when a task yields
    loop_activity.pxi     counts the callbacks of the host thread's loop, and wakes threads at their end
    publisher.pxi         the caller's side of ``publish``
    outbox.pxi            the queue from the callers to the node's loop
    direct_sends.pxi      lets a caller send a message, a request or a reply itself while the loop is idle
    routing.pxi           takes a message to its links and sinks
    history.pxi           the recent messages of each scope, and the first broadcasts of a node
    queue_members.pxi     gives a message to one member of each queue
    admission.pxi         takes room for a message in the subscriptions and links that make its publisher wait
    conflation.pxi        holds messages back for a node that wants only the latest
    sinks.pxi             the node's side of a subscription
    backlog.pxi           the messages that wait for the reader of a subscription
    last_messages.pxi     keeps a retained or replayed message from following a newer one
    decoder.pxi           decodes a payload, and checks its type
    reader.pxi            the iterators of a subscription
    handler_calls.pxi     calls the handler of ``on`` with each message
    call_chain.pxi        calls a server's method for one message or request after another, without a task

The bytes on a connection are written by connection/broadcast_links.pxi, and read by incoming_broadcasts.pxi.

A request is a call to one instance of a service, which is a server process.

    any thread    request ── encodes ──> outbox ──> PendingRequest ──> Balancer ══> ServiceQueue ──> task or thread
                     └── decodes <── wakes ────────────────┴<═════════════════════════ reply <─────────────┘

    requester.pxi         the caller's side of ``request`` and ``proxy``
    requests.pxi          a request on the node's loop, from its start to its outcome
    balancer.pxi          chooses the least busy instance of a service
    service_queue.pxi     the requests that wait for one instance
    service_calls.pxi     calls the function of a service
    streams.pxi           a request whose reply is preceded by items: the envelopes, and the server's end
    stream_reader.pxi     the reader's end of such a stream
"""
