# Takes a message of a Bus to all that get it, on the node's loop. Its Route has all that is known about its topic: see
# scheduler/broadcasts.pxi.
#
#    numbered ──> links that want all ──> history ──> links that want the latest ──> queues ──> sinks ──> mailboxes
#
# Invariant: whatever may refuse a message does so before anybody has got it.

cdef int publish_message(Routes routes, Delivery message, double now_s) except -1:
    """Raises FrameTooLarge or LinkBusy, and then nobody gets it."""
    return publish_on_route(routes, fresh_route(routes, message.topic), message, now_s)


cdef int offer_on_route(Routes routes, Delivery message, object narrow) except -1:
    """Publish with best effort. The message gets a route of its own, from which ``narrow`` may remove receivers."""
    cdef Route shared = fresh_route(routes, message.topic)
    cdef Route route = Route(shared.key)
    route.is_best_effort = True
    route.head = head_of(routes.scope, shared)
    route.unpaced_heads = unpaced_heads_of(shared)
    route.published = shared.published
    route.receivers = shared.receivers
    route.sinks = shared.sinks
    route.links = shared.links
    route.latest_links = shared.latest_links
    route.queues = shared.queues
    route.must_encode = True
    narrow(route)
    shared.published_s = clock_s(routes.scheduler)
    publish_on_route(routes, route, message, shared.published_s)
    shared.published = route.published
    return 0


cdef inline int publish_on_route(Routes routes, Route route, Delivery message, double now_s) except -1:
    cdef Publisher publisher = routes.scheduler.publisher
    cdef bint is_heard_here = len(route.receivers) > 0
    if route.queues:
        check_room_of_queues(routes, route, message.can_wait)
    message.publisher = routes.scheduler.node
    message.is_retained = False
    if publisher is not None:
        publisher.published_s = now_s
        publisher.has_paced |= message.can_wait
        send_numbered(publisher, routes, route, message, is_heard_here)
        note_published(publisher, routes, route, message.size_bytes, is_heard_here)
    else:
        stamp_message(routes.histories, message, now_s)
        record_message(routes.histories, routes.history, message, 0)
    if route.latest_links or route.queues:
        send_addressed_copies(routes, route, message)
    if route.sinks:
        deliver_to_sinks(route, message)
    if is_heard_here:
        deliver_to_mailboxes(routes, route, message)
    return 0


cdef int send_numbered(Publisher publisher, Routes routes, Route route, Delivery message,
                       bint is_heard_here) except -1:
    """Send a message to the nodes that want all of its topic, and add it to the history."""
    cdef bytes head = head_of(routes.scope, route)
    cdef size_t envelope_bytes = PyBytes_GET_SIZE(head) + message.size_bytes + OVERHEAD_BYTES
    cdef Content content
    if envelope_bytes > MESSAGE_BYTES_MAX:
        error = FrameTooLarge(envelope_bytes, MESSAGE_BYTES_MAX)
        if route.must_encode:
            raise error
        publisher.on_unencodable(routes.scope, route, error, None)
        return 0
    stamp_message(publisher.histories, message, publisher.published_s)
    if route.links:
        sent_head = head if message.can_wait else unpaced_heads_of(route).get(routes.scope, route, None)
        content = content_of(sent_head, message)
        send_to_links(publisher, route.links, routes.scope, route.key, &content, is_heard_here, message.can_wait)
    return record_message(publisher.histories, routes.history, message, PyBytes_GET_SIZE(head))


cdef int send_addressed_copies(Routes routes, Route route, Delivery message) except -1:
    """Send a broadcast of the running code to the nodes that want only the latest, and to each queue."""
    send_to_latest_links(routes, route, message)
    if route.queues:
        assign_to_queues(routes, route, message)
    return 0


cdef inline int send_to_latest_links(Routes routes, Route route, Delivery message) except -1:
    cdef BroadcastLink link
    for link in route.latest_links:
        head = addressed_head(routes.scope, route, ALL_LATEST)
        send_latest(link, new_held(routes.scope, head, message, running_id()))
    return 0


cdef int deliver_to_mailboxes(Routes routes, Route route, Delivery message) except -1:
    """The processes of a PubSub get the decoded value."""
    cdef tuple receivers = receivers_of(routes, route)
    cdef bytes payload = bytes(without_headers(message.payload))
    cdef const char* at = payload
    try:
        return deliver_decoded(routes, receivers, route.key, decode(payload), None, b"", at, at + len(payload))
    except DecodeError as error:        # a Bus has published what this program cannot build again
        routes.on_undecodable(route.key, error)
    return 0


cdef Delivery delivery_of_broadcast(Routes routes, Route route, object message):
    """Encode a broadcast of a PubSub for the Buses. One that cannot be encoded is a gap for them."""
    cdef Buffer buffer = Buffer(bytes=NULL, used=0, room=0)
    try:
        encode_value(&buffer, message, 0)
        payload = buffer.bytes[:buffer.used]
    except (EncodeError, FrameTooLarge):
        payload = b""
    finally:
        free(buffer.bytes)
    return new_delivery(topic_of(route), payload, routes.scheduler.node)


cdef inline str topic_of(Route route):
    return <str>route.key if type(route.key) is str else "".join((route.key, ""))    # the text of an enum's member
