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

    deliveries.pxi        a message with its number, its time and its headers; and the gap that stands for lost ones
    coroutines.pxi        finds out whether a caller awaits its result; a coroutine that costs little unless it waits
    waiting.pxi           how threads and tasks wait for a lock, a signal or the loop, and when a task yields
    publisher.pxi         the caller's side of ``publish``
    outbox.pxi            the queue from the callers to the node's loop
    direct_sends.pxi      lets a caller send a message, a request or a reply itself while the loop is idle
    routing.pxi           takes a message to its links, its sinks and one member of each queue, or conflates it
    history.pxi           the recent messages of each scope, and the first broadcasts of a node
    admission.pxi         takes room for a message in the subscriptions and links that make its publisher wait
    sinks.pxi             the node's side of a subscription
    backlog.pxi           the messages that wait for the reader of a subscription
    reader.pxi            the iterators of a subscription, which decode each payload and check its type
    handler_calls.pxi     calls the handler of ``on``, or a server's method, with each message

The bytes on a connection are written and read by connection/peer_broadcasts.pxi.

A request is a call to one instance of a service, which is a server process.

    any thread    request ── encodes ──> outbox ──> PendingRequest ──> Balancer ══> ServiceQueue ──> task or thread
                     └── decodes <── wakes ────────────────┴<═════════════════════════ reply <─────────────┘

    requests.pxi          ``request`` and ``proxy``: the caller's side, and the course on the node's loop
    balancer.pxi          chooses the least busy instance of a service
    services.pxi          the requests that wait for one instance, and the calls of its function
    streams.pxi           a request whose reply is preceded by items: the envelopes, and the server's end
    stream_reader.pxi     the reader's end of such a stream
"""
