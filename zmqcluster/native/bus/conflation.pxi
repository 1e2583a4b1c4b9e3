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
