# The history: the recent messages of one node in one scope, each with its number.
#
#    evicted <── reserve: 996 (997) 998 (999) <── entries: 1001 1002 1004 1005 1006 <── routed
#
# Numbers begin at the nanoseconds of the wall clock, so a restarted node does not repeat them. They rise, and may skip.
# A long payload is not kept, because it may occupy shared memory: its entry is a gap. The history remembers the last
# evicted message of each topic, so that a flood of one topic is no gap in the others.
#
# A message that is much smaller than the others moves to the *reserve* when it leaves the entries, so that frames do
# not evict alarms. The large ones after it follow as gaps. So the history has an entry for each message since its
# oldest, and a replay can put each gap at its place.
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
    RESERVE_DIVISOR = 8                 # the reserve has an eighth of the bound, in addition to it
    SMALL_DIVISOR = 4                   # a small message has less than a quarter of the typical size

cdef double SLEEP_CHECK_S = 0.05        # a host takes longer than this to suspend and resume
cdef double SLEEP_S_MIN = 0.5           # less may be an error of the measurement


@cython.final
cdef class History:
    """An entry is the Delivery of a Bus's message, or the fields of another first broadcast."""
    cdef Ring entries, reserve
    cdef readonly size_t size_bytes     # of the messages among the entries
    cdef uint64_t squared_sizes         # the sum for the same messages
    cdef readonly size_t reserve_bytes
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
        ring_clear(&self.reserve)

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
        trim_reserve(self)

    def messages_after(self, uint64_t number, double since_s):
        """Return the messages that have a greater number, and were not routed earlier."""
        cdef list messages = []
        collect_newest(&self.entries, number, since_s, messages)
        collect_newest(&self.reserve, number, since_s, messages)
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
        suspended_s: a function that returns for how long the host has slept in all, or None if it never sleeps.
    """
    cdef readonly dict by_scope
    cdef readonly dict assigned_queues  # by the number of a first broadcast, the queues that got it at once
    cdef readonly uint64_t last_number
    cdef readonly bint is_starting
    cdef size_t first_bytes, scope_bytes_max, bytes_max
    cdef bint is_virtual
    cdef readonly double slept_s        # since the node's start
    cdef object suspended_s
    cdef double suspended_before_s, next_check_s

    def __init__(self, uint64_t began_ns, size_t scope_bytes_max, size_t bytes_max, bint is_virtual=False,
                 suspended_s=None):
        self.by_scope = {}
        self.assigned_queues = {}
        self.last_number = began_ns
        self.is_starting = True
        self.scope_bytes_max = scope_bytes_max
        self.bytes_max = bytes_max
        self.is_virtual = is_virtual
        self.suspended_s = suspended_s
        if suspended_s is None:
            self.next_check_s = INFINITY
        else:
            self.suspended_before_s = suspended_s()

    def time_at(self, double now_s):
        """Return the *history's clock*: the node's clock ``now_s``, plus the time for which its host has slept."""
        if self.suspended_s is not None:
            measure_sleep(self, now_s)
        return now_s + self.slept_s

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


cdef int measure_sleep(Histories histories, double now_s) except -1:
    cdef double slept_s = histories.suspended_s() - histories.suspended_before_s
    if slept_s > histories.slept_s + SLEEP_S_MIN:
        histories.slept_s = slept_s
    histories.next_check_s = now_s + SLEEP_CHECK_S
    return 0


cdef inline int stamp_message(Histories histories, Delivery message, double now_s) except -1:
    if now_s >= histories.next_check_s:
        measure_sleep(histories, now_s)
    histories.last_number += 1
    message.number = histories.last_number
    message.routed_s = now_s + histories.slept_s
    if histories.is_virtual:
        message.time_ns = <uint64_t>(now_s * 1e9 + 0.5)
    return 0


cdef int record_message(Histories histories, History history, Delivery message, size_t head_bytes) except -1:
    cdef bint is_first = history.is_complete and admit_first(histories, history, head_bytes + message.size_bytes)
    if type(message.payload) is LongPayload:
        message = with_payload(message, bytes(message.payload) if is_first else b"")
    history.newest_number = message.number
    history.newest_s = message.routed_s
    ring_push(&history.entries, message)
    cdef uint64_t size_bytes = history_bytes_of(message)
    history.size_bytes += size_bytes
    history.squared_sizes += size_bytes * size_bytes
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


cdef int collect_newest(Ring* ring, uint64_t number, double since_s, list messages) except -1:
    """Append the messages for which ``is_after`` holds, the newest first."""
    cdef uint32_t index = ring.used
    while index > 0:
        index -= 1
        entry = <object>ring_at(ring, index)
        if type(entry) is Delivery:
            if not is_after(<Delivery>entry, number, since_s):
                break
            messages.append(entry)
    return 0


# --- eviction

cdef inline int evict_oldest(History history) except -1:
    cdef Delivery oldest
    cdef uint64_t size_bytes
    cdef bint is_small
    while history.size_bytes > history.bytes_max and not history.is_complete:
        oldest = <Delivery>steal(ring_pop(&history.entries))
        size_bytes = history_bytes_of(oldest)
        # The typical size is the mean weighted by size, which many tiny messages hardly lower.
        is_small = SMALL_DIVISOR * size_bytes * history.size_bytes < history.squared_sizes
        history.size_bytes -= size_bytes
        history.squared_sizes -= size_bytes * size_bytes
        if is_small or history.reserve.used:
            add_to_reserve(history, oldest, is_small)
        else:
            note_evicted(history, oldest)
        prefetch_oldest(&history.entries)
    return 0


cdef int add_to_reserve(History history, Delivery message, bint keeps_payload) except -1:
    cdef Delivery entry = message if keeps_payload else with_payload(message, b"")
    ring_push(&history.reserve, entry)
    history.reserve_bytes += history_bytes_of(entry)
    return trim_reserve(history)


cdef int trim_reserve(History history) except -1:
    """Evict until the reserve is within its bound, and begins with a payload."""
    cdef Delivery oldest
    while history.reserve.used:
        oldest = <Delivery>ring_at(&history.reserve, 0)
        if history.reserve_bytes <= history.bytes_max // RESERVE_DIVISOR and not is_gap(oldest):
            break
        Py_XDECREF(ring_pop(&history.reserve))
        history.reserve_bytes -= history_bytes_of(oldest)
        note_evicted(history, oldest)
    return 0


cdef inline int note_evicted(History history, Delivery message) except -1:
    if history.last_evicted is None or history.last_evicted.topic is not message.topic:
        find_evicted(history, message.topic)
    copy_stamp(history.last_evicted, message)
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
