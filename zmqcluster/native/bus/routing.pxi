# Takes a message of a Bus to all that get it, on the node's loop. Its Route has all that is known about its topic: see
# scheduler/broadcasts.pxi.
#
#    numbered ──> links that want all ──> history ──> queues ──> further receivers: latest links, sinks, mailboxes
#
# Invariant: whatever may refuse a message does so before anybody has got it.
# Rule: each branch that may run interpreted code depends on a predicate that ``has_compiled_route`` asks too. A new
# kind of receiver belongs in ``has_further_receivers``, and a new state of a link in ``keeps_up``.

cdef int publish_message(Routes routes, Delivery message, double now_s) except -1:
    """Raises FrameTooLarge or LinkBusy, and then nobody gets it."""
    return publish_on_route(routes, route_for(routes, message), message, now_s)


cdef inline Route route_for(Routes routes, Delivery message):
    cdef Route route = route_of(routes, message.topic)
    return route if routes.addressing is not None and is_fresh(routes, route) else fresh_route(routes, message.topic)


cdef bint has_compiled_route(Routes routes, Delivery message) except -1:
    """Whether a direct send may route a message: it is short, and goes only to other nodes, over idle links."""
    cdef Route route = routes.cache.get(message.topic)
    if route is None or not is_fresh(routes, route) or has_further_receivers(route):
        return False
    if routes.scheduler.publisher is None or has_waiting_broadcasts(routes.scheduler):
        return False
    cdef size_t copies_count = 1 + (len(route.queues) if route.queues else 0)
    cdef size_t size_bytes = copies_count * (message.size_bytes + ENVELOPE_BYTES_MAX)
    if type(message.payload) is not bytes or size_bytes > DIRECT_BYTES_MAX or routes.addressing.has_unassigned:
        return False
    for link in route.links:
        if not is_idle_link(<BroadcastLink>link):
            return False
    if route.queues:
        for members in route.queues.values():
            for member in <list>members:
                link = routes.addressing.links.get((<BaseMember>member).node)
                if not is_idle_link(<BroadcastLink>link) or has_other_link(<BaseMember>member, link):
                    return False
    return True


cdef inline bint is_idle_link(BroadcastLink link) except -1:
    return link is not None and keeps_up(link) and takes_direct_send(link.connection)


cdef inline bint has_other_link(BaseMember member, object link) noexcept:
    """``link_of`` would free that link of an earlier session, which could run a finalizer."""
    return member.link is not None and member.link is not link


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
    cdef bint is_heard_here = len(route.receivers) > 0, goes_further = has_further_receivers(route)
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
    if route.queues:
        assign_to_queues(routes, route, message)
    return serve_further_receivers(routes, route, message, is_heard_here) if goes_further else 0


cdef inline bint has_further_receivers(Route route) except -1:
    return route.receivers or route.sinks or route.latest_links


cdef int serve_further_receivers(Routes routes, Route route, Delivery message, bint is_heard_here) except -1:
    send_to_latest_links(routes, route, message)
    if route.sinks:
        deliver_to_sinks(route, message)
    if is_heard_here:
        deliver_to_mailboxes(routes, route, message)
    return 0


cdef inline int send_numbered(Publisher publisher, Routes routes, Route route, Delivery message,
                              bint is_heard_here) except -1:
    """Send a message to the nodes that want all of its topic, and add it to the history."""
    cdef bytes head = head_of(routes.scope, route)
    cdef size_t envelope_bytes = PyBytes_GET_SIZE(head) + message.size_bytes + OVERHEAD_BYTES
    if envelope_bytes > MESSAGE_BYTES_MAX:
        error = FrameTooLarge(envelope_bytes, MESSAGE_BYTES_MAX)
        if route.must_encode:
            raise error
        publisher.on_unencodable(routes.scope, route, error, None)
        return 0
    stamp_message(publisher.histories, message, publisher.published_s)
    if route.links:
        sent_head = head if message.can_wait else unpaced_heads_of(route).get(routes.scope, route, None)
        send_to_all(publisher, routes, route, sent_head, message, is_heard_here)
    return record_message(publisher.histories, routes.history, message, PyBytes_GET_SIZE(head))


cdef inline int send_to_all(Publisher publisher, Routes routes, Route route, bytes head, Delivery message,
                            bint is_heard_here) except -1:
    cdef tuple links = route.links
    cdef Content content
    cdef Py_ssize_t index
    for index in range(PyTuple_GET_SIZE(links)):
        if is_heard_here or not has_lane(<BroadcastLink>PyTuple_GET_ITEM(links, index), head, message):
            content = content_of(head, message)
            return send_to_links(publisher, links, routes.scope, route.key, &content, is_heard_here, message.can_wait)
    for index in range(PyTuple_GET_SIZE(links)):
        (<BroadcastLink>PyTuple_GET_ITEM(links, index)).totals.add_one(routes.scope)
        write_in_lane(<BroadcastLink>PyTuple_GET_ITEM(links, index), head, message)
    return 0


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


# === queue groups
#
# Gives a message to one member of each queue of its topic: the one with the least outstanding work.
#
# runtime/broadcasts/protocol/queue_table.py knows the members, and runtime/broadcasts/addressing.py decides about full
# links and first broadcasts.

cdef int64_t FULL_LOAD = 1LL << 40        # more than any outstanding work


cdef class BaseMember:
    """What this publisher has assigned to one member."""
    cdef readonly str node
    cdef readonly object address        # of the subscription, among those of its node
    cdef public int64_t outstanding_count
    cdef public int64_t protected_count  # of the outstanding messages, those up to the last protected one
    cdef public int64_t allowed_count   # it is full when this is used up: see runtime/broadcasts/back_pressure
    cdef int64_t last_turn
    cdef BroadcastLink link             # see ``link_of``
    cdef int64_t links_version

    def __init__(self, str node not None, address, int64_t last_turn):
        self.node = node
        self.address = address
        self.last_turn = last_turn
        self.allowed_count = sys.maxsize
        self.links_version = STALE_LINKS


cdef class BaseQueueTable:
    """The base of the table of members."""
    cdef public int64_t version         # changes with the members, so that each route finds its queues again
    cdef int64_t turn

    def pick(self, members):
        """Count a broadcast for the member with the least outstanding work. Equal ones take turns."""
        return pick_member(self, list(members))


cdef BaseMember pick_member(BaseQueueTable choice, list members):
    cdef BaseMember chosen = None, member
    cdef int64_t load, chosen_load = 0
    for member in members:
        load = member.outstanding_count if member.allowed_count > 0 else FULL_LOAD - member.allowed_count
        if chosen is None or load < chosen_load or (load == chosen_load and member.last_turn < chosen.last_turn):
            chosen = member
            chosen_load = load
    if chosen is None:
        raise ValueError("the queue has no member")
    choice.turn += 1
    chosen.last_turn = choice.turn
    chosen.outstanding_count += 1
    chosen.allowed_count -= 1
    return chosen


cdef class BaseAddressing:
    """_core.pyi declares the hooks that a subclass defines."""
    cdef Scheduler scheduler
    cdef readonly BaseQueueTable table
    cdef readonly dict links            # by node
    cdef readonly dict limits           # by scope, while anything is full: see admission.pxi
    cdef public bint has_unassigned     # among the first broadcasts

    def __init__(self, Scheduler scheduler not None, BaseQueueTable table not None, dict links not None):
        self.scheduler = scheduler
        self.table = table
        self.links = links
        self.limits = {}

    def assign(self, str scope not None, list members not None, Delivery message not None, uint64_t sender):
        """Send a message to one of the members of a queue."""
        assign_to_member(self, scope, Route(message.topic), members, message, sender, message.is_protected)


cdef inline BroadcastLink link_of(BaseAddressing addressing, BaseMember member):
    """Return None for a member on this node, or if the session has ended."""
    if member.links_version != links_version_of(addressing.scheduler):
        member.link = addressing.links.get(member.node)
        member.links_version = links_version_of(addressing.scheduler)
    return member.link


cdef inline bint has_waiting_broadcasts(Scheduler scheduler) noexcept:
    return scheduler.publisher is not None and scheduler.publisher.is_reviewing


cdef bint may_have_full_member(BaseAddressing addressing, list members) except -1:
    """A quick test that never misses a full link."""
    cdef BaseMember member
    if not has_waiting_broadcasts(addressing.scheduler):
        return False
    for member in members:
        link = link_of(addressing, member)
        if link is not None and may_be_full(link):
            return True
    return False


cdef int check_room_of_queues(Routes routes, Route route, bint can_wait) except -1:
    """Raises LinkBusy."""
    if not has_waiting_broadcasts(routes.scheduler):
        return 0
    for members in route.queues.values():
        if may_have_full_member(routes.addressing, <list>members):
            routes.addressing.check_room(members, can_wait)
    return 0


cdef int assign_to_queues(Routes routes, Route route, Delivery message) except -1:
    """Give each queue the broadcast that the running code has just made."""
    cdef BaseAddressing addressing = routes.addressing
    cdef dict queues = route.queues
    if addressing.has_unassigned and addressing.defers_first(routes.scope, queues):
        return 0
    note_assigned(routes, queues)
    for members in queues.values():
        assign_to_member(addressing, routes.scope, route, <list>members, message, running_id(), False)
    return 0


cdef inline int note_assigned(Routes routes, dict queues) except -1:
    """These queues get the newest broadcast now, and must not get it again among the first broadcasts."""
    cdef Publisher publisher = routes.scheduler.publisher
    if publisher is not None and keeps_first(publisher.histories, routes.scope):
        publisher.histories.assigned_queues[publisher.histories.last_number] = queues
    return 0


cdef int assign_to_member(BaseAddressing addressing, str scope, Route route, list members, Delivery message,
                          uint64_t sender, bint is_protected) except -1:
    cdef list preferred = members
    if may_have_full_member(addressing, members):
        preferred = addressing.candidates(members, sender, message.can_wait)
    cdef BaseMember member = pick_member(addressing.table, preferred)
    if send_to_member(addressing, scope, route, member, message, sender, is_protected):
        return 0
    members = [each for each in members if each is not member]
    return assign_to_member(addressing, scope, route, members, message, sender, is_protected) if members else 0


cdef inline bint send_to_member(BaseAddressing addressing, str scope, Route route, BaseMember member, Delivery message,
                                uint64_t sender, bint is_protected) except -1:
    """Send a message that counts as outstanding. Return False if an earlier send has ended the member's session."""
    cdef bint is_sent = True
    cdef BroadcastLink link = link_of(addressing, member)
    if link is None and member.node != addressing.scheduler.node:
        return False
    if is_protected:
        member.protected_count = member.outstanding_count
    if link is not None:
        link.totals.add_one(scope)
        if is_protected and link.gives_credit:
            send_protected(link, protected_head(scope, route, member.address), message, sender)
        elif is_protected:
            send_protected(link, addressed_head(scope, route, member.address), message, sender)
        elif not message.can_wait:
            head = unpaced_heads_of(route).get(scope, route, member.address)
            is_sent = send_unless_full(link, scope, None, head, message, sender)
        elif may_be_full(link) and addressing.waits_for_member(member):
            send_protected(link, addressed_head(scope, route, member.address), message, sender)
        else:
            is_sent = send_unless_full(link, scope, None, addressed_head(scope, route, member.address), message, sender)
        if not is_sent:
            addressing.scheduler.call_hook("on_overload", ("broadcast_dropped", member.node, 1))
        pause_if_ahead(link.connection, running_id())
    elif scope in addressing.scheduler.routes:
        message.publisher = addressing.scheduler.node
        deliver_to_address(<Routes?>addressing.scheduler.routes[scope], member.address, message)
    if (not is_sent or is_gap(message)) and member.outstanding_count > 0:
        member.outstanding_count -= 1
    return True


# === conflation
#
# Conflation at the sender, for a node that wants only the latest broadcast of some topics.
#
#    offer ──> less than LATEST_QUOTA_BYTES since the last mark? ──yes──> sent
#                                                                 └─no───> held, in place of an older one of its topic
#
# When the quota is used, the sender asks for a mark. Once the node has reached that, the held broadcasts follow, each
# topic in turn. So little is ever on its way, and what arrives is fresh however slow the node is.
#
# A short broadcast also overwrites the one before it, if that has the same topic and its frame is still being written.
# So a burst of one topic does not use up the quota.

cdef object ALL_LATEST = 0              # their address. Any other subscription would see gaps between these broadcasts

cdef enum:
    LATEST_QUOTA_BYTES = 64 * 1024
    LATEST_BATCH_BYTES = 256 * 1024     # of held ones after a mark. Their topics differ, so none makes another stale
    HELD_BYTES_MAX = 64 * 1024 * 1024
    HELD_ENTRY_BYTES = 300              # the memory of a held broadcast, without its payload


@cython.final
@cython.no_gc
@cython.freelist(8)
cdef class Held:
    cdef readonly str scope
    cdef bytes head                     # differs for each scope and topic
    cdef readonly Delivery message
    cdef readonly uint64_t sender
    cdef readonly size_t size_bytes

    @staticmethod
    def of(str scope not None, Delivery message not None, uint64_t sender):
        return new_held(scope, addressed_head(scope, Route(message.topic), ALL_LATEST), message, sender)


cdef inline Held new_held(str scope, bytes head, Delivery message, uint64_t sender):
    cdef Held held = Held.__new__(Held)
    held.scope = scope
    held.head = head
    held.message = message
    held.sender = sender
    held.size_bytes = HELD_ENTRY_BYTES + message.size_bytes
    return held


@cython.final
cdef class Conflation:
    """The held broadcasts of one session.

    Attributes:
        unmarked_bytes: were sent since the node last reached a mark.
        held_number: of the first message that was held since the node last had all; 0 for none. Later ones may have
            passed it, so a replay begins there.
    """
    cdef readonly size_t unmarked_bytes
    cdef readonly uint64_t held_number
    cdef dict held                      # by head, in the order of their turns
    cdef size_t held_bytes, held_bytes_max
    cdef Held written                   # the last short one that was written into a frame without being held, or None
    cdef EnvelopePlace place            # of that one

    def __init__(self, size_t held_bytes_max=HELD_BYTES_MAX, *, uint64_t held_number=0):
        self.held_number = held_number
        self.held = {}
        self.held_bytes_max = held_bytes_max

    @property
    def is_quota_used(self):
        return self.unmarked_bytes >= LATEST_QUOTA_BYTES

    cpdef bint holds(self, Held broadcast) except -1:
        """Return whether one of the same scope and topic is held."""
        return broadcast.head in self.held

    cpdef bint pass_through(self, Held broadcast) except -1:
        """Return whether a broadcast is due without being held, and if so count it."""
        if self.held or self.unmarked_bytes >= LATEST_QUOTA_BYTES:
            return False
        self.unmarked_bytes += broadcast.size_bytes
        return True

    cpdef bint hold(self, Held broadcast) except -1:
        """Hold a broadcast in place of an older one. Return False if there is no room; then neither is held."""
        cdef Held older = self.held.get(broadcast.head)
        if older is not None:
            self.held_bytes -= older.size_bytes
        if self.held_bytes > self.held_bytes_max:
            self.held.pop(broadcast.head, None)
            return False
        if self.held_number == 0:
            self.held_number = broadcast.message.number
        self.held[broadcast.head] = broadcast
        self.held_bytes += broadcast.size_bytes
        return True

    cpdef list take_due(self):
        """Return the broadcasts that the quota has room for."""
        cdef list due = []
        cdef Held broadcast
        if self.unmarked_bytes >= LATEST_QUOTA_BYTES:
            return due
        for broadcast in self.held.values():
            if self.unmarked_bytes >= LATEST_BATCH_BYTES:
                break
            self.unmarked_bytes += broadcast.size_bytes
            due.append(broadcast)
        return self.released(due)

    def take_matching(self, is_taken):
        """Return those for which ``is_taken(scope, topic)`` is true, whatever the quota."""
        return self.released([each for each in self.held.values() if is_taken(each.scope, each.message.topic)])

    cdef list released(self, list broadcasts):
        cdef Held broadcast
        for broadcast in broadcasts:
            del self.held[broadcast.head]
            self.held_bytes -= broadcast.size_bytes
        return broadcasts

    def on_mark_reached(self):
        self.unmarked_bytes = 0
        self.written = None
        if not self.held:
            self.held_number = 0


cdef int send_latest(BroadcastLink link, Held broadcast) except -1:
    """Send a broadcast when the node is ready for it, unless a newer one of its topic comes first."""
    cdef Conflation conflation = link.conflation
    if may_overwrite(link, broadcast):
        return overwrite_latest(link, broadcast)
    if not conflation.holds(broadcast):
        link.totals.add_one(broadcast.scope)    # now, so that it is reported if the session is lost
    if conflation.pass_through(broadcast):
        write_latest(link, broadcast)
        if conflation.unmarked_bytes >= LATEST_QUOTA_BYTES:
            link.mark_quota(broadcast.sender)
        return 0
    if not conflation.hold(broadcast):
        send_held(link, broadcast)
    if conflation.unmarked_bytes < LATEST_QUOTA_BYTES:
        link.send_due()
    return 0


cdef inline bint is_short_message(Delivery message) noexcept:
    return 0 < message.size_bytes < FRAME_BYTES_FIRST


cdef int write_latest(BroadcastLink link, Held broadcast) except -1:
    """Send a broadcast, and remember where it is written. A full link might write a notice in its place."""
    cdef Conflation conflation = link.conflation
    cdef PeerConnection connection = link.connection
    cdef bint is_replaceable = is_short_message(broadcast.message) and not may_be_full(link)
    conflation.written = None
    conflation.place.frame = current_frame(connection)
    conflation.place.start = max(connection.out.used, <size_t>HEADER_BYTES)
    send_held(link, broadcast)
    conflation.place.end = connection.out.used
    if is_replaceable and conflation.place.end > conflation.place.start:    # otherwise it was sent or queued
        conflation.written = broadcast
    return 0


cdef inline bint may_overwrite(BroadcastLink link, Held broadcast) except -1:
    """Heads are compared by identity. A best-effort message has its own, because its loss is counted apart."""
    cdef Conflation conflation = link.conflation
    cdef Held older = conflation.written
    if older is None or older.head is not broadcast.head or older.sender != broadcast.sender:
        return False
    if conflation.held or conflation.unmarked_bytes + broadcast.size_bytes >= LATEST_QUOTA_BYTES:
        return False
    return is_short_message(broadcast.message) and is_last_unsent(link.connection, &conflation.place)


cdef int overwrite_latest(BroadcastLink link, Held broadcast) except -1:
    """The two count as one broadcast, as when a held one is replaced."""
    cdef Conflation conflation = link.conflation
    cdef Content content = content_of(broadcast.head, broadcast.message)
    overwrite_broadcast(link.connection, &conflation.place, &content)
    conflation.unmarked_bytes += broadcast.size_bytes - conflation.written.size_bytes
    conflation.written = broadcast
    return 0


cdef inline int send_held(BroadcastLink link, Held broadcast) except -1:
    cdef Delivery message = broadcast.message
    send_unless_full(link, broadcast.scope, message.topic, broadcast.head, message, broadcast.sender)
    return 0
