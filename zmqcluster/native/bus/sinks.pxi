# Sinks: subscriptions that take a broadcast as its bytes, in place of a mailbox. All sinks of a node get the same
# Delivery. That of a Bus puts it into a backlog, within the budget of the node: see bus/subscriptions/receiver.py.

cdef enum:
    REFERENCE_COST_BYTES = 8            # what a shared message costs each backlog


cdef class Sink:
    """A subclass defines ``put`` and ``report_gap``.

    Attributes:
        filters: for each of its topics the text, whether that is a pattern, and whether it wants only the latest.
        is_member: a member of a queue is sent its share by the publishers, so it does not ask for the topic.
    """
    cdef readonly tuple filters
    cdef readonly bint is_member
    cdef bint is_latest

    def __init__(self, tuple filters not None, bint is_member=False):
        self.filters = filters
        self.is_member = is_member
        self.is_latest = filters[0][2]

    def report_gap(self, gap):
        raise NotImplementedError

    cdef int accept(self, Delivery delivery) except -1:
        self.put(delivery)
        return 0


cdef class BaseBudget:
    """Counts what arrives in the backlogs of a node. After each ``check_bytes`` it calls ``enforce`` of a subclass."""
    cdef Scheduler scheduler
    cdef int64_t check_bytes, until_check_bytes
    cdef readonly size_t huge_id        # of the newest huge message: a reference would keep it in memory

    def __init__(self, Scheduler scheduler not None, int64_t check_bytes):
        self.scheduler = scheduler
        self.check_bytes = self.until_check_bytes = check_bytes


cdef class BacklogSink(Sink):
    """Fills a backlog. A subclass defines ``on_unusual``, ``on_dropped``, ``on_full``, and what backlog.pxi calls.

    ``on_unusual`` gets a retained value, and a message that must wait or is too early. It may call ``add``.
    """
    cdef public BaseBacklog backlog
    cdef public bint is_telling         # while this is set, ``on_reader_ready`` is not called
    cdef public bint is_in_effect
    cdef readonly dict holds            # its keys are the publishers whose messages must wait for a replay
    cdef BaseBudget budget
    cdef set publishers                 # from which it has had a message
    cdef str last_publisher             # one of those, or None

    def __init__(self, BaseBacklog backlog not None, BaseBudget budget not None, tuple filters not None):
        super().__init__(filters, backlog.queue is not None)
        self.backlog = backlog
        self.budget = budget
        self.is_in_effect = self.is_member
        self.holds = {}
        self.publishers = set()

    def put(self, Delivery delivery not None):
        self.accept(delivery)

    def add(self, Delivery delivery not None):
        add_to_sink(self, delivery)

    def forget_publisher(self, str publisher not None):
        """Return whether it has had a message of that node since the last call."""
        if publisher not in self.publishers:
            return False
        self.publishers.remove(publisher)
        self.last_publisher = None
        return True

    cdef int accept(self, Delivery delivery) except -1:
        if delivery.is_retained or not self.is_in_effect or (self.holds and delivery.publisher in self.holds):
            self.on_unusual(delivery)
            return 0
        return add_to_sink(self, delivery)


cdef inline int add_to_sink(BacklogSink sink, Delivery delivery) except -1:
    cdef BaseBacklog backlog = sink.backlog
    if delivery.publisher is not sink.last_publisher:
        sink.publishers.add(delivery.publisher)
        sink.last_publisher = delivery.publisher
    backlog.lock.acquire()
    try:
        backlog.arrivals_count += 1
        if backlog.arrivals_count == UNREAD_COUNT:
            backlog.unread_s = clock_s(sink.budget.scheduler)
        dropped = add_to_backlog(backlog, delivery)
    finally:
        backlog.lock.release()
    if dropped is not None:
        sink.on_dropped(dropped)
    if backlog.is_alarm_due:
        backlog.is_alarm_due = False
        sink.on_full()
    return count_in_budget(sink.budget, delivery)


cdef inline int count_in_budget(BaseBudget budget, Delivery delivery) except -1:
    budget.until_check_bytes -= REFERENCE_COST_BYTES
    if not delivery.is_in_budget:
        delivery.is_in_budget = True
        budget.until_check_bytes -= backlog_bytes_of(delivery)
        if backlog_bytes_of(delivery) > HUGE_BROADCAST_BYTES:
            budget.huge_id = <size_t><PyObject*>delivery
    if budget.until_check_bytes < 0:
        budget.until_check_bytes = budget.check_bytes
        budget.enforce()
    return 0


cdef inline int deliver_to_sinks(Route route, Delivery delivery) except -1:
    """A member of a queue reads only what is assigned to it."""
    for sink in route.sinks:
        if not (<Sink>sink).is_member:
            (<Sink>sink).accept(delivery)
    return 0


cdef int deliver_to_latest(Route route, Delivery delivery) except -1:
    for sink in route.sinks:
        if (<Sink>sink).is_latest:
            (<Sink>sink).accept(delivery)
    return 0


cdef inline int deliver_to_address(Routes routes, object address, Delivery delivery) except -1:
    """Deliver what is for one subscription: a member's share of its queue, or else a retained value."""
    cdef Sink sink = routes.addressed.get(address)
    if sink is None:
        return 0
    if not sink.is_member:
        delivery.is_retained = True
    elif is_gap(delivery):              # without a topic, its sender may only have passed it on
        sink.report_gap(new_gap(0, "lost", delivery.publisher if delivery.topic else None))
        return 0
    return sink.accept(delivery)


# === last messages
#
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
