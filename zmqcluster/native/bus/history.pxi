# The history: the recent messages of one node in one scope, each with its number.
#
#    evicted <── 1001 1002 1004 1005 1006 <── routed
#
# Numbers begin at the nanoseconds of the wall clock, so a restarted node does not repeat them. They rise, and may skip.
# A long payload is not kept, because it may occupy shared memory: its entry is a gap. The history remembers the last
# evicted message of each topic, so that a flood of one topic is no gap in the others.
#
# While a node starts, the history is *complete*: it also has the broadcasts of PubSub and groups, and copies of long
# payloads, and evicts nothing. These are its *first broadcasts*, for the peers that it has yet to meet: see
# runtime/broadcasts/protocol/first_broadcasts.py. When one does not fit, the earlier ones are set aside until the start
# is over. So what is kept of them has no gap.

from cpython.unicode cimport PyUnicode_GET_LENGTH

cdef enum:
    HISTORY_ENTRY_BYTES = 130           # the memory of a Delivery, without its topic and its payload
    FIRST_ENTRY_BYTES = 200             # what a first broadcast counts, without its head and its payload
    EVICTED_TOPICS_MAX = 16_384         # then the older half is forgotten
    PREFETCHED_ENTRIES = 4              # the oldest have left the processor's caches long before their eviction

cdef extern from *:
    void prefetch "__builtin_prefetch"(const void* address) noexcept


@cython.final
cdef class History:
    """An entry is the Delivery of a Bus's message, or the fields of another first broadcast."""
    cdef Ring entries
    cdef readonly size_t size_bytes     # of the messages
    cdef size_t bytes_max
    cdef readonly bint is_complete
    cdef readonly size_t first_bytes
    cdef list set_aside                 # the first broadcasts, once it is incomplete
    cdef readonly uint64_t newest_number    # 0 before the first message
    cdef readonly double newest_s
    cdef readonly double unnumbered_s   # when this node last made a broadcast in the scope that is not in the history
    cdef dict evicted                   # by topic, a gap with the stamp of its last evicted message
    cdef Delivery last_evicted          # one of those
    cdef Delivery forgotten             # the newest of those that were forgotten. Its topic is empty

    def __cinit__(self):
        self.set_aside = []
        self.evicted = {}
        self.forgotten = new_delivery("", b"", "")
        self.newest_s = self.unnumbered_s = -INFINITY

    def __dealloc__(self):
        ring_clear(&self.entries)

    def all_entries(self):
        return ring_list(&self.entries)

    def first_entries(self):
        return self.all_entries() if self.is_complete else self.set_aside

    def note_unnumbered(self, double now_s):
        self.unnumbered_s = now_s

    def set_bound(self, size_t bytes_max):
        """Keep so many bytes once it is no longer complete. The default is none."""
        self.bytes_max = bytes_max
        evict_oldest(self)

    def messages_after(self, uint64_t number, double since_s):
        """Return the messages that have a greater number, and were not routed earlier."""
        cdef list messages = []
        cdef uint32_t index = self.entries.used
        while index > 0:
            index -= 1
            entry = <object>ring_at(&self.entries, index)
            if type(entry) is Delivery:
                if not is_after(<Delivery>entry, number, since_s):
                    break
                messages.append(entry)
        messages.reverse()
        PyObject_GC_UnTrack(<PyObject*>messages)    # a collection would visit each of up to millions
        return messages

    def evicted_after(self, uint64_t number, double since_s):
        """Return a gap for the last evicted one of those in each topic. The empty topic stands for any."""
        gaps = [self.forgotten, *self.evicted.values()]
        return [with_payload(each, b"") for each in gaps if is_after(each, number, since_s)]

    def forget_topics(self):
        forget_evicted(self, self.newest_number)


@cython.final
cdef class Histories:
    """The histories of a node, by scope.

    Args:
        began_ns: the wall clock.
        scope_bytes_max, bytes_max: of the first broadcasts in one scope, and in all.
        is_virtual: the loop has a virtual clock, which is also the wall clock.
    """
    cdef readonly dict by_scope
    cdef readonly dict assigned_queues  # by the number of a first broadcast, the queues that got it at once
    cdef readonly uint64_t last_number
    cdef readonly bint is_starting
    cdef size_t first_bytes, scope_bytes_max, bytes_max
    cdef bint is_virtual

    def __init__(self, uint64_t began_ns, size_t scope_bytes_max, size_t bytes_max, bint is_virtual=False):
        self.by_scope = {}
        self.assigned_queues = {}
        self.last_number = began_ns
        self.is_starting = True
        self.scope_bytes_max = scope_bytes_max
        self.bytes_max = bytes_max
        self.is_virtual = is_virtual

    cpdef History of(self, str scope):
        cdef History history = self.by_scope.get(scope)
        if history is None:
            history = self.by_scope[scope] = History.__new__(History)
            history.is_complete = self.is_starting
        return history

    cpdef keep_first(self, str scope, double time_s, uint64_t sender, key, bytes content, Py_ssize_t head_bytes,
                     only_to):
        """Keep a broadcast that is not of a Bus, if the history of its scope is complete and has room."""
        cdef History history = self.of(scope)
        self.last_number += 1
        if admit_first(self, history, len(content)):
            ring_push(&history.entries, (self.last_number, time_s, sender, key, content, head_bytes, only_to))

    def end_start(self):
        """Drop the first broadcasts, apart from the recent messages of Buses."""
        cdef History history
        self.is_starting = False
        self.assigned_queues.clear()
        for history in self.by_scope.values():
            end_completeness(history)
            history.set_aside = []


cdef inline void stamp_message(Histories histories, Delivery message, double now_s) noexcept:
    histories.last_number += 1
    message.number = histories.last_number
    message.routed_s = now_s
    if histories.is_virtual:
        message.time_ns = <uint64_t>(now_s * 1e9 + 0.5)


cdef int record_message(Histories histories, History history, Delivery message, size_t head_bytes) except -1:
    cdef bint is_first = history.is_complete and admit_first(histories, history, head_bytes + message.size_bytes)
    if type(message.payload) is LongPayload:
        message = with_payload(message, bytes(message.payload) if is_first else b"")
    history.newest_number = message.number
    history.newest_s = message.routed_s
    ring_push(&history.entries, message)
    history.size_bytes += history_bytes_of(message)
    if history.size_bytes > history.bytes_max:
        evict_oldest(history)
    return 0


cdef inline size_t history_bytes_of(Delivery message) noexcept:
    """The topic counts too, because each message may have its own."""
    return HISTORY_ENTRY_BYTES + PyUnicode_GET_LENGTH(message.topic) + message.size_bytes


cdef Delivery with_payload(Delivery message, bytes payload):
    cdef Delivery entry = new_delivery(message.topic, payload, message.publisher)
    copy_stamp(entry, message)
    return entry


cdef inline bint is_after(Delivery message, uint64_t number, double since_s) noexcept:
    return message.number > number and message.routed_s >= since_s


# --- eviction

cdef inline int evict_oldest(History history) except -1:
    cdef Delivery oldest
    while history.size_bytes > history.bytes_max and not history.is_complete:
        oldest = <Delivery>steal(ring_pop(&history.entries))
        history.size_bytes -= history_bytes_of(oldest)
        if history.last_evicted is None or history.last_evicted.topic is not oldest.topic:
            find_evicted(history, oldest.topic)
        copy_stamp(history.last_evicted, oldest)
        if history.entries.used > 2 * PREFETCHED_ENTRIES:
            prefetch(ring_at(&history.entries, 2 * PREFETCHED_ENTRIES))
            prefetch(<PyObject*>(<Delivery>ring_at(&history.entries, PREFETCHED_ENTRIES)).payload)
    return 0


cdef int find_evicted(History history, str topic) except -1:
    """Set ``last_evicted`` to the entry of a topic."""
    cdef Delivery entry = history.evicted.get(topic)
    if entry is None:
        if len(history.evicted) >= EVICTED_TOPICS_MAX:
            numbers = sorted([(<Delivery>each).number for each in history.evicted.values()])
            forget_evicted(history, numbers[EVICTED_TOPICS_MAX // 2])
        entry = history.evicted[topic] = new_delivery(topic, b"", "")
    history.last_evicted = entry
    return 0


cdef int forget_evicted(History history, uint64_t until_number) except -1:
    cdef Delivery entry
    cdef dict remembered = {}
    for entry in history.evicted.values():
        if entry.number > until_number:
            remembered[entry.topic] = entry
        elif entry.number > history.forgotten.number:
            copy_stamp(history.forgotten, entry)
    history.evicted = remembered
    history.last_evicted = None
    return 0


# --- first broadcasts

cdef inline bint keeps_first(Histories histories, str scope) except -1:
    return histories.is_starting and histories.of(scope).is_complete


cdef bint admit_first(Histories histories, History history, size_t content_bytes) except -1:
    """Count a first broadcast and return True, or else end the completeness of its history."""
    cdef size_t size_bytes = FIRST_ENTRY_BYTES + content_bytes
    if (not history.is_complete or history.first_bytes + size_bytes > histories.scope_bytes_max
            or histories.first_bytes + size_bytes > histories.bytes_max):
        end_completeness(history)
        return False
    history.first_bytes += size_bytes
    histories.first_bytes += size_bytes
    return True


cdef int end_completeness(History history) except -1:
    """From now on its ring has only messages of Buses."""
    if not history.is_complete:
        return 0
    history.set_aside = history.all_entries()
    history.is_complete = False
    ring_clear(&history.entries)
    for entry in history.set_aside:
        if type(entry) is Delivery:
            ring_push(&history.entries, entry)
    evict_oldest(history)
    return 0
