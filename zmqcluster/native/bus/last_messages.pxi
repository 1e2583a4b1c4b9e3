# The last message of each topic and publisher in one backlog. It keeps a retained or replayed message from following a
# newer one. Only a backlog that can get such messages has this table, and its lock guards it.
#
#    topic ──> the LastMessage of one publisher ──> that of the next
#
# A message is *current* until the reader meets a gap after it. The reader may then have emptied its cache.
#
# The messages of two publishers are compared by their wall clocks, but only if ``is_rival`` accepts the name of the
# one whose message has arrived. With None for that function, they are never compared.

cdef enum:
    REMEMBERED_TOPICS_MAX = 65_536      # then the table is emptied
    REMEMBERED_PUBLISHERS_MAX = 16      # of one topic


cdef struct Stamp:                      # both are 0 before the first numbered message
    uint64_t number
    uint64_t time_ns


@cython.final
@cython.no_gc
cdef class LastMessage:
    cdef str publisher
    cdef uint64_t place                 # how many messages the backlog had got before it
    cdef bint is_numbered               # a broadcast of a PubSub is not
    cdef Stamp arrived                  # of the last numbered one
    cdef Stamp taken                    # of the last numbered one that the reader has got
    cdef Stamp taken_before             # for the case that the reader rejects that
    cdef LastMessage next


@cython.final
cdef class LastMessages:
    cdef dict by_topic
    cdef str recent_topic               # of the latest arrival, so that a burst needs no lookups
    cdef LastMessage recent             # of that topic
    cdef uint64_t current_place         # the messages from this place on are current

    def __cinit__(self):
        self.by_topic = {}

    def has_arrived(self, Delivery message not None, is_rival):
        """Return whether a numbered message has arrived, or a newer one of its topic."""
        cdef LastMessage last = self.by_topic.get(message.topic)
        while last is not None:
            if last.publisher == message.publisher:
                if last.arrived.number >= message.number:
                    return True
            elif is_rival and last.arrived.time_ns > message.time_ns and is_rival(last.publisher):
                return True
            last = last.next
        return False

    def is_stale(self, Delivery value not None, is_rival):
        """Return whether a retained value would follow a newer message, or itself without a gap in between."""
        cdef LastMessage last = self.by_topic.get(value.topic)
        cdef bint is_current
        cdef Stamp newest
        while last is not None:
            is_current = last.place >= self.current_place
            newest = last.arrived if is_current else last.taken
            if last.publisher != value.publisher:
                if is_rival and 0 < value.time_ns < newest.time_ns and is_rival(last.publisher):
                    return True
            elif 0 < value.number < newest.number:
                return True
            elif is_current and not (last.is_numbered and newest.number < value.number):
                return True
            last = last.next
        return False

    def forget(self, str publisher not None):
        """The name belongs to a new node, whose numbers and times may be lower."""
        cdef LastMessage first, last
        for first in self.by_topic.values():
            last = of_publisher(first, publisher)
            if last is not None:
                last.publisher = None
                last.arrived = last.taken = last.taken_before = Stamp(0, 0)


cdef inline LastMessage of_publisher(LastMessage last, str publisher):
    while last is not None and last.publisher is not publisher and last.publisher != publisher:
        last = last.next
    return last


cdef int note_arrived(LastMessages table, Delivery message, uint64_t place) except -1:
    cdef LastMessage first, last = table.recent
    if message.topic is not table.recent_topic or message.publisher is not last.publisher:
        first = table.by_topic.get(message.topic)
        last = of_publisher(first, message.publisher)
        if last is None:
            last = add_last_message(table, message, first)
        table.recent = last
        table.recent_topic = message.topic
    last.place = place
    last.is_numbered = message.number > 0
    if last.is_numbered:
        last.arrived = Stamp(message.number, message.time_ns)
    return 0


cdef LastMessage add_last_message(LastMessages table, Delivery message, LastMessage first):
    """Add a publisher. If the topic has too many, the one whose last message is the oldest makes room."""
    cdef LastMessage last = first, oldest = first
    cdef int count = 0
    while last is not None:
        count += 1
        if last.place < oldest.place:
            oldest = last
        last = last.next
    if count >= REMEMBERED_PUBLISHERS_MAX:
        last = oldest
        last.arrived = last.taken = last.taken_before = Stamp(0, 0)
    else:
        if first is None and len(table.by_topic) >= REMEMBERED_TOPICS_MAX:
            table.by_topic.clear()
        last = table.by_topic[message.topic] = LastMessage.__new__(LastMessage)
        last.next = first
    last.publisher = message.publisher
    return last


cdef int note_current(LastMessages table, Delivery message) except -1:
    """A message still waits after a gap."""
    cdef LastMessage last = of_publisher(table.by_topic.get(message.topic), message.publisher)
    if last is not None:
        last.place = table.current_place
    return 0


cdef int note_taken(LastMessages table, Delivery message) except -1:
    cdef LastMessage last = of_publisher(table.by_topic.get(message.topic), message.publisher)
    if last is not None and 0 < message.number <= last.arrived.number:     # a greater one is of a forgotten node
        last.taken_before = last.taken
        last.taken = Stamp(message.number, message.time_ns)
    return 0


cdef int note_rejected(LastMessages table, Delivery message) except -1:
    cdef LastMessage last = of_publisher(table.by_topic.get(message.topic), message.publisher)
    if last is not None and last.taken.number == message.number:
        last.taken = last.taken_before
    return 0
