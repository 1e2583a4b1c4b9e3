# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""Lease table: until when the holders of strong names on this node may run, also while the event loop is blocked.

    loop ────────────── who has lent names, and renewed the lease when ──> table ──deadline──> heartbeat thread
    heartbeat thread ── heartbeat 7 was sent at 1,250 ms ────────────────> │
    a voter ─────────── ack of heartbeat 7 ──────────────────────────────> it has renewed at 1,250 ms

A blocked loop sends no renewals. But its heartbeats continue, and voters accept them as renewals, so a long computation
costs no names. After ``blocked_ms_max`` heartbeats renew nothing: the loop hangs.

Invariant: a renewal counts from the sending of the heartbeat that was acknowledged, never from the arrival of the ack.

Rules: the functions ``noexcept nogil`` touch no Python object; their caller has locked the table. A thread that locks
it does nothing else until it unlocks it. Above all it does not wait for the GIL, which a computation may keep for long:
the heartbeat thread would wait too. What is known of a heartbeat that is older than the last 64 is forgotten.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport uint8_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, memcpy

cdef extern from "pthread.h" nogil:
    ctypedef struct pthread_mutex_t:
        pass
    int pthread_mutex_init(pthread_mutex_t*, const void*)
    int pthread_mutex_destroy(pthread_mutex_t*)
    int pthread_mutex_lock(pthread_mutex_t*)
    int pthread_mutex_trylock(pthread_mutex_t*)
    int pthread_mutex_unlock(pthread_mutex_t*)

cdef enum:
    ACK_BYTES = 17  # what the acks of a voter begin with: see network/wire/frames.py
    NUMBER_BYTES = 8  # of the heartbeat, which follows
    HEARTBEATS_MAX = 64
    VOTERS_MAX = 64  # the bits of a set
    LENDERS_MAX = 256  # 3 of 5 voters are 10 different sets, 5 of 9 are 126

ACK_PREFIX_BYTES = ACK_BYTES

cdef struct Voter:
    uint8_t ack[ACK_BYTES]
    bint is_own  # it is on this node: while the loop is blocked it lends nothing to others, so no ack is needed
    uint64_t renewed_ms

cdef struct Lease:
    Lease* next
    uint64_t lasts_ms
    size_t majority
    bint ends_process
    size_t voters_count
    Voter voters[VOTERS_MAX]
    size_t lenders_count
    uint64_t lenders[LENDERS_MAX]  # sets of voters, as bits: each has granted some of the names

cdef struct Table:
    pthread_mutex_t mutex
    pthread_mutex_t acks_mutex
    Lease* leases
    uint64_t blocked_ms_max
    uint64_t number  # of the last heartbeat
    uint64_t sent_ms[HEARTBEATS_MAX]  # by number; 0: that heartbeat renews nothing
    uint64_t last_sent_ms  # of those that renew


cdef class LeaseTable:
    """The leases of a node, one for each strong registry.

    ``with table`` keeps the heartbeat thread away from the socket of the acks. Its heartbeats continue meanwhile.
    """

    def __cinit__(self):
        self.leases = {}
        self.table = <Table*>calloc(1, sizeof(Table))
        if self.table == NULL:
            raise MemoryError
        pthread_mutex_init(&self.table.mutex, NULL)
        pthread_mutex_init(&self.table.acks_mutex, NULL)

    def __dealloc__(self):
        cdef Lease* lease
        if self.table == NULL:
            return
        while self.table.leases != NULL:
            lease = self.table.leases
            self.table.leases = lease.next
            free(lease)
        pthread_mutex_destroy(&self.table.mutex)
        pthread_mutex_destroy(&self.table.acks_mutex)
        free(self.table)

    def __enter__(self):
        with nogil:
            pthread_mutex_lock(&self.table.acks_mutex)

    def __exit__(self, *error):
        unlock_acks(self.table)

    def put(self, str name not None, lasts_ms, majority, voters, ends_process):
        """Set who renews the lease of the registry ``name``.

        Args:
            lasts_ms: after the sending of the last renewal that a majority has answered.
            voters: what the acks of each begin with, empty for the voter of this node; and when it has renewed last.
            ends_process: whether the OS process has to end with the lease.
        """
        cdef Lease* lease
        cdef size_t i
        if len(voters) > VOTERS_MAX:
            raise ValueError(f"at most {VOTERS_MAX} voters, not {len(voters)}")
        lease = <Lease*>calloc(1, sizeof(Lease))
        if lease == NULL:
            raise MemoryError
        try:
            lease.lasts_ms, lease.majority, lease.ends_process = lasts_ms, majority, ends_process
            lease.voters_count = len(voters)
            for i, (acks, renewed_ms) in enumerate(voters):
                fill_voter(&lease.voters[i], acks, renewed_ms)
        except BaseException:
            free(lease)
            raise
        self.replace(name, lease)

    def set_lenders(self, str name not None, lenders):
        """Set the different sets of voters that have granted the names held now, as bits in the order of the voters.

        Without any the lease has no deadline. Of more sets than fit, only those voters count that are in all of them.
        """
        cdef Lease* lease = <Lease*><size_t>self.leases.get(name, 0)
        cdef uint64_t[LENDERS_MAX] sets
        cdef uint64_t bits
        cdef size_t count = 0
        if lease == NULL:
            return
        for bits in lenders:
            if count < LENDERS_MAX:
                sets[count] = bits
                count += 1
            else:
                sets[0] &= bits
        lock(self.table)
        lease.lenders_count = count
        memcpy(lease.lenders, sets, count * sizeof(uint64_t))
        unlock(self.table)

    def remove(self, str name not None):
        """Forget the lease of the registry ``name``. Idempotent."""
        self.replace(name, NULL)

    cdef int replace(self, str name, Lease* lease) except -1:
        cdef Lease* before = <Lease*><size_t>self.leases.pop(name, 0)
        cdef Lease** place = &self.table.leases
        lock(self.table)
        if lease != NULL:
            if before != NULL:
                take_over(lease, before)
            lease.next = self.table.leases
            self.table.leases = lease
        while before != NULL and place[0] != before:
            place = &place[0].next
        if before != NULL:
            place[0] = before.next
        unlock(self.table)
        free(before)
        if lease != NULL:
            self.leases[name] = <size_t>lease
        return 0

    def renewed_ms(self, str name not None):
        """Return when each voter of the registry ``name`` has renewed its lease, in their order; none: it has none."""
        cdef Lease* lease = <Lease*><size_t>self.leases.get(name, 0)
        cdef uint64_t[VOTERS_MAX] renewed
        cdef size_t i
        if lease == NULL:
            return []
        lock(self.table)
        for i in range(lease.voters_count):
            renewed[i] = renewal_ms(self.table, &lease.voters[i])
        unlock(self.table)
        return [renewed[i] for i in range(lease.voters_count)]

    @property
    def blocked_ms_max(self):
        """For how long the loop may be blocked before heartbeats renew nothing."""
        return self.table.blocked_ms_max

    def renew_while_blocked(self, uint64_t blocked_ms_max):
        """Let heartbeats renew the leases while the loop is blocked, for up to ``blocked_ms_max``."""
        self.table.blocked_ms_max = blocked_ms_max

    @property
    def heartbeat(self):
        """The number of the last heartbeat."""
        return self.table.number

    # --- for heartbeat threads in Python, and for tests

    def note_heartbeat(self, uint64_t number, uint64_t now_ms, uint64_t lag_ms):
        """The heartbeat ``number`` is about to be sent; the loop has not turned for ``lag_ms``."""
        lock(self.table)
        note_heartbeat(self.table, number, now_ms, lag_ms)
        unlock(self.table)

    def note_ack(self, bytes frame not None):
        """A voter has acknowledged a heartbeat."""
        lock(self.table)
        note_ack(self.table, PyBytes_AS_STRING(frame), PyBytes_GET_SIZE(frame))
        unlock(self.table)

    def deadline_ms(self):
        """Return when the OS process has to end, unless a lease is renewed before; 0: never."""
        lock(self.table)
        cdef uint64_t deadline = deadline_ms(self.table)
        unlock(self.table)
        return deadline


cdef int fill_voter(Voter* voter, bytes ack, uint64_t renewed_ms) except -1:
    if ack and PyBytes_GET_SIZE(ack) != ACK_BYTES:
        raise ValueError(f"an ack begins with {ACK_BYTES} bytes, not with {len(ack)}")
    voter.renewed_ms = renewed_ms
    voter.is_own = not ack
    if ack:
        memcpy(voter.ack, PyBytes_AS_STRING(ack), ACK_BYTES)
    return 0


cdef void take_over(Lease* lease, Lease* before) noexcept nogil:
    """The same voters have granted the names, and their acks still count if they are for the same lease."""
    cdef Voter* voter
    cdef Voter* known
    cdef size_t i, j
    for i in range(lease.voters_count):
        voter = &lease.voters[i]
        for j in range(before.voters_count):
            known = &before.voters[j]
            if not voter.is_own and not known.is_own and memcmp(voter.ack, known.ack, ACK_BYTES) == 0:
                voter.renewed_ms = max(voter.renewed_ms, known.renewed_ms)
    lease.lenders_count = before.lenders_count
    memcpy(lease.lenders, before.lenders, sizeof(lease.lenders))


cdef void lock(Table* table) noexcept nogil:
    pthread_mutex_lock(&table.mutex)


cdef void unlock(Table* table) noexcept nogil:
    pthread_mutex_unlock(&table.mutex)


cdef bint try_lock_acks(Table* table) noexcept nogil:
    return pthread_mutex_trylock(&table.acks_mutex) == 0


cdef void unlock_acks(Table* table) noexcept nogil:
    pthread_mutex_unlock(&table.acks_mutex)


cdef void note_heartbeat(Table* table, uint64_t number, uint64_t now_ms, uint64_t lag_ms) noexcept nogil:
    cdef bint renews = lag_ms < table.blocked_ms_max
    table.number = number
    table.sent_ms[number % HEARTBEATS_MAX] = now_ms if renews else 0
    if renews:
        table.last_sent_ms = now_ms


cdef void note_ack(Table* table, const void* frame, size_t size_bytes) noexcept nogil:
    cdef const uint8_t* content = <const uint8_t*>frame
    cdef uint64_t number = 0
    cdef Lease* lease = table.leases
    cdef Voter* voter
    cdef size_t i
    if size_bytes != ACK_BYTES + NUMBER_BYTES:
        return
    for i in range(NUMBER_BYTES):
        number = number << 8 | content[ACK_BYTES + i]
    if number > table.number or number + HEARTBEATS_MAX <= table.number:
        return
    while lease != NULL:
        for i in range(lease.voters_count):
            voter = &lease.voters[i]
            if not voter.is_own and memcmp(voter.ack, content, ACK_BYTES) == 0:
                voter.renewed_ms = max(voter.renewed_ms, table.sent_ms[number % HEARTBEATS_MAX])
        lease = lease.next


cdef uint64_t renewal_ms(Table* table, Voter* voter) noexcept nogil:
    return max(voter.renewed_ms, table.last_sent_ms) if voter.is_own else voter.renewed_ms


cdef uint64_t deadline_ms(Table* table) noexcept nogil:
    """The least end of a lease; a majority of each set of lenders has to renew."""
    cdef uint64_t deadline = 0
    cdef uint64_t ends_ms
    cdef Lease* lease = table.leases
    cdef size_t i
    while lease != NULL:
        for i in range(lease.lenders_count if lease.ends_process else 0):
            ends_ms = renewed_by_majority_ms(table, lease, lease.lenders[i]) + lease.lasts_ms
            if deadline == 0 or ends_ms < deadline:
                deadline = ends_ms
        lease = lease.next
    return deadline


cdef uint64_t renewed_by_majority_ms(Table* table, Lease* lease, uint64_t lenders) noexcept nogil:
    """When the last renewal was sent that a majority has answered, all of them in ``lenders``."""
    cdef uint64_t latest_ms = 0
    cdef uint64_t renewed_ms
    cdef size_t i, j, count
    for i in range(lease.voters_count):
        if not lenders >> i & 1:
            continue
        renewed_ms = renewal_ms(table, &lease.voters[i])
        count = 0
        for j in range(lease.voters_count):
            if lenders >> j & 1 and renewal_ms(table, &lease.voters[j]) >= renewed_ms:
                count += 1
        if count >= lease.majority:
            latest_ms = max(latest_ms, renewed_ms)
    return latest_ms
