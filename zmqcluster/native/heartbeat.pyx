# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""The heartbeat thread: it publishes heartbeats, forwards gossip and authenticates peers without the GIL.

    loop --frames (inproc PAIR)--> thread --gossip (XPUB)--> subscribers       and back: that of peers that only dial
    loop --turned(), an atomic--> thread --heartbeat: prefix | u64 number | u32 lag_ms--> subscribers
    libzmq's handshakes --zap (REP)--> thread --200 or 400--> libzmq

A callback that computes for ten seconds stops the event loop, but the node is alive. Its heartbeats therefore continue,
with the time since the loop's last turn in them. The ZAP handler is here for the same reason: a peer that connects
meanwhile is authenticated, and receives the heartbeats. A peer is admitted if it shows one of the keys derived from the
cookies.

While all peers of the node are quiet, heartbeats are *on demand*: the thread sleeps until the XPUB reports a
subscription to them. The XPUB passes on only the first subscription to a prefix, and the end of the last one.

A blocked loop cannot stop its holders of strong names, so the thread ends the OS process when their lease expires.
Until then heartbeats renew it: the thread reads the acks of the voters, see ``lease_table``.

Invariant: between ``start`` and ``stop`` only the thread uses the three sockets, and the SUB for acks while it has
locked that. It never waits for a thread that may wait for the GIL. The loop reaches it by the PAIR, the lease table and
five atomics. An empty frame on the PAIR wakes the thread, which then reads the atomics. Frames are published in the
order of the PAIR.

Rules: the functions of the thread are ``noexcept nogil`` and touch no Python object. A started HeartbeatThread keeps
itself and its sockets alive until ``stop``. A forked child has no thread: ``stop`` then only drops the references.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport EINTR
from libc.stdint cimport uint8_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memcmp, memcpy, strlen
from posix.signal cimport sigfillset, sigset_t
from posix.time cimport CLOCK_REALTIME, clock_gettime, clockid_t, timespec
from posix.types cimport pid_t
from posix.unistd cimport _exit, getpid, write

from zmqcluster.native.frame_io cimport NOBLOCK, POLLIN, SNDMORE, Library, Message, PollItem, library
from zmqcluster.native.lease_table cimport (
    LeaseTable,
    Table,
    deadline_ms,
    lock,
    note_ack,
    note_heartbeat,
    try_lock_acks,
    unlock,
    unlock_acks,
)
from zmqcluster.support.system.c_library cimport LEASE_CLOCK, MONOTONIC_CLOCK, create_thread, pthread_t

from zmqcluster.errors import AlreadyRunning

cdef extern from "pthread.h" nogil:
    int pthread_join(pthread_t, void**)

cdef extern from "signal.h" nogil:
    int SIG_SETMASK
    int pthread_sigmask(int, const sigset_t*, sigset_t*)

cdef enum:
    BEAT = 16  # the first byte of a heartbeat
    KEY_BYTES = 32
    KEYS_MAX = 16
    TRAILER_BYTES = 12  # u64 number, u32 lag_ms
    BLOCKED_STATUS = 75  # EX_TEMPFAIL: the process may be started again
    GRACE_NS = 100_000_000  # for the loop to turn after a freeze of the whole process
    FORWARD_MAX = 256  # frames forwarded before the next heartbeat is checked
    ZAP_FRAMES = 8  # version, request id, domain, address, identity, mechanism; CURVE: a key; PLAIN: user, password

cdef enum Demand:  # the prefixes that match this node's heartbeats, and to which peers subscribe; one bit each
    ALL_GOSSIP = 1
    ALL_HEARTBEATS = 2
    OWN_HEARTBEATS = 4

cdef struct Keys:
    size_t count
    uint8_t content[KEYS_MAX * KEY_BYTES]

cdef extern from *:
    """
    #define load_acquire(place) __atomic_load_n((place), __ATOMIC_ACQUIRE)
    #define store_release(place, value) __atomic_store_n((place), (value), __ATOMIC_RELEASE)
    """
    int load_int "load_acquire"(int*) noexcept nogil
    void store_int "store_release"(int*, int) noexcept nogil
    uint64_t load_u64 "load_acquire"(uint64_t*) noexcept nogil
    void store_u64 "store_release"(uint64_t*, uint64_t) noexcept nogil
    const Keys* load_keys "load_acquire"(const Keys**) noexcept nogil
    void store_keys "store_release"(const Keys**, const Keys*) noexcept nogil

cdef uint64_t LAG_MS_MAX = 0xFFFFFFFF

cdef struct State:
    Library* zmq
    void* frames
    void* gossip
    void* zap
    const Keys* keys  # atomic: of the peers to admit
    uint64_t turned_ns  # atomic: the time of the loop's last turn, or of the end of its rest
    Table* leases
    void* acks  # the SUB for them; only between try_lock_acks and unlock_acks
    void* uplink  # the XSUB of a peer that only dials; under the same lock
    uint64_t near_ns  # when the thread first saw that the deadline is near; 0: it is not
    int is_stopping  # atomic
    int is_on_demand  # atomic
    int demands
    int has_heartbeat  # atomic: the loop sets the fields below before it; then only the thread uses them
    uint64_t interval_ns
    uint64_t next_ns
    uint64_t number
    uint8_t* heartbeat
    size_t prefix_bytes

cdef set running = set()


cdef class HeartbeatThread:
    """The thread, and the methods by which the event loop controls it.

    Args:
        gossip, frames, zap: pyzmq sockets, bound and connected: PUB, PAIR, and REP for ZAP requests if there are keys.
        keys: the public keys to admit, 32 bytes each, concatenated; empty if ``zap`` is None.
        wake: sends an empty frame to the other end of ``frames``, or does nothing if that is full.
    Attributes:
        leases: of the node; the thread ends the OS process at their deadline.
    """

    cdef State* state
    cdef pthread_t thread
    cdef pid_t pid
    cdef readonly bint is_running
    cdef readonly LeaseTable leases
    cdef object sockets
    cdef object wake
    cdef list key_sets  # all that there were: the thread may still read one of the last two

    def __init__(self, gossip, frames, zap, bytes keys not None, wake):
        if self.state != NULL:
            raise AlreadyRunning("the heartbeat thread")
        if (zap is None) != (not keys):
            raise ValueError(f"a ZAP socket needs keys of {KEY_BYTES} bytes, and keys need a ZAP socket")
        self.sockets = (gossip, frames, zap)
        self.wake = wake
        self.state = <State*>calloc(1, sizeof(State))
        if self.state == NULL:
            raise MemoryError
        self.leases = LeaseTable()
        self.state.leases = self.leases.table
        self.state.zmq = library()
        self.state.gossip = handle_of(gossip)
        self.state.frames = handle_of(frames)
        self.key_sets = []
        if zap is not None:
            self.state.zap = handle_of(zap)
            self.admit(keys)

    def __dealloc__(self):
        # If it still runs at interpreter exit, the thread needs its state until the OS process ends.
        if self.state != NULL and not self.is_running:
            free(self.state.heartbeat)
            free(self.state)

    def start(self):
        """Start the thread. Only it may use the sockets until ``stop``."""
        if self.is_running:
            raise AlreadyRunning("the heartbeat thread")
        self.turned()
        store_int(&self.state.is_stopping, 0)
        create(&self.thread, self.state)
        self.is_running = True
        self.pid = getpid()
        running.add(self)

    def start_heartbeats(self, bytes prefix not None, unsigned int interval_ms):
        """Publish a heartbeat now and every interval."""
        if self.state.heartbeat != NULL:
            raise AlreadyRunning("the heartbeats")
        if interval_ms == 0:
            raise ValueError("the interval of heartbeats is at least 1 ms")
        self.state.prefix_bytes = PyBytes_GET_SIZE(prefix)
        self.state.heartbeat = <uint8_t*>calloc(1, self.state.prefix_bytes + TRAILER_BYTES)
        if self.state.heartbeat == NULL:
            raise MemoryError
        memcpy(self.state.heartbeat, PyBytes_AS_STRING(prefix), self.state.prefix_bytes)
        self.state.interval_ns = <uint64_t>interval_ms * 1_000_000
        store_int(&self.state.has_heartbeat, 1)
        self.wake()

    def admit(self, bytes keys not None):
        """Replace the admitted keys. A handshake under way may still be decided by the previous ones."""
        cdef Keys packed
        cdef size_t size_bytes = PyBytes_GET_SIZE(keys)
        if size_bytes == 0 or size_bytes % KEY_BYTES or size_bytes > KEYS_MAX * KEY_BYTES:
            raise ValueError(f"1 to {KEYS_MAX} keys of {KEY_BYTES} bytes each, not {size_bytes} bytes")
        packed.count = size_bytes // KEY_BYTES
        memcpy(packed.content, PyBytes_AS_STRING(keys), size_bytes)
        key_set = PyBytes_FromStringAndSize(<const char*>&packed, sizeof(Keys))
        self.key_sets.append(key_set)
        store_keys(&self.state.keys, <const Keys*><const char*>PyBytes_AS_STRING(key_set))

    def set_on_demand(self, bint is_on_demand):
        """Publish heartbeats only while a peer subscribes to them, or else always."""
        store_int(&self.state.is_on_demand, is_on_demand)
        self.wake()

    def turned(self, double rest_s=0):
        """The event loop has made a turn: the lag in heartbeats counts from ``rest_s`` after now."""
        store_u64(&self.state.turned_ns, now_ns() + <uint64_t>(rest_s * 1e9))

    def read_acks(self, socket):
        """Read the acks of heartbeats from ``socket``, a SUB, or no more if it is None.

        Others use the socket ``with leases``.
        """
        cdef void* handle = handle_of(socket) if socket is not None else NULL
        with self.leases:
            self.state.acks = handle

    def publish_on(self, socket):
        """Also publish on ``socket``, an XSUB, or no more if it is None. Others use it ``with leases``."""
        cdef void* handle = handle_of(socket) if socket is not None else NULL
        with self.leases:
            self.state.uplink = handle

    def stop(self):
        """End the thread. The caller may then use the sockets again. Idempotent."""
        self.pause()
        self.sockets = self.wake = None

    def pause(self):
        """As ``stop``, but ``start`` may follow. Heartbeats then continue with the next number."""
        cdef pthread_t thread = self.thread
        if not self.is_running:
            return
        if self.pid == getpid():
            store_int(&self.state.is_stopping, 1)
            self.wake()
            with nogil:
                pthread_join(thread, NULL)
        self.is_running = False
        running.discard(self)


cdef void* handle_of(socket) except NULL:
    return <void*><size_t>int(socket.underlying)


cdef int create(pthread_t* thread, State* state) except -1:
    """Start the thread with all signals blocked, so that Python's main thread gets them."""
    cdef sigset_t all_signals
    cdef sigset_t previous
    sigfillset(&all_signals)
    pthread_sigmask(SIG_SETMASK, &all_signals, &previous)
    cdef int problem = create_thread(thread, run, state)
    pthread_sigmask(SIG_SETMASK, &previous, NULL)
    if problem:
        raise OSError(problem, "cannot start the heartbeat thread")
    return 0


# --- functions of the thread
cdef void* run(void* argument) noexcept nogil:
    cdef State* state = <State*>argument
    cdef PollItem items[3]
    items[0].socket = state.frames
    items[1].socket = state.gossip
    items[2].socket = state.zap
    items[0].events = items[1].events = items[2].events = POLLIN
    while not load_int(&state.is_stopping):
        if state.zmq.poll(items, 3 if state.zap != NULL else 2, wait_ms(state)) < 0:
            if state.zmq.error() != EINTR:
                break
            continue
        forward(state)
        if items[1].revents & POLLIN:
            forward_to_loop(state)
        if state.zap != NULL and items[2].revents & POLLIN:
            answer_zap(state)
        publish_heartbeat(state)
        check_deadline(state)
    return NULL


cdef uint64_t now_ns() noexcept nogil:
    return time_ns(MONOTONIC_CLOCK)


cdef uint64_t time_ns(clockid_t clock) noexcept nogil:
    cdef timespec now
    clock_gettime(clock, &now)
    return <uint64_t>now.tv_sec * 1_000_000_000 + <uint64_t>now.tv_nsec


cdef uint64_t until_heartbeat_ns(uint64_t interval_ns) noexcept nogil:
    """Time to the next multiple of the interval on the wall clock, but at least a quarter of the interval.

    Nodes with synchronised clocks then publish at the same time, and a subscriber to twenty of them is woken once.
    """
    cdef uint64_t left_ns = interval_ns - time_ns(CLOCK_REALTIME) % interval_ns
    return left_ns if left_ns > interval_ns // 4 else left_ns + interval_ns


cdef bint is_publishing(State* state) noexcept nogil:
    return load_int(&state.has_heartbeat) and (state.demands != 0 or not load_int(&state.is_on_demand))


cdef long wait_ms(State* state) noexcept nogil:
    """Time to the next heartbeat, rounded up; -1, without limit, if there are none. Short when the deadline is near."""
    cdef uint64_t now
    cdef uint64_t left_ns
    if not is_publishing(state):
        return -1
    now = now_ns()
    left_ns = state.next_ns - now if state.next_ns > now else 0
    if state.near_ns and left_ns > GRACE_NS // 10:
        left_ns = GRACE_NS // 10
    return <long>((left_ns + 999_999) // 1_000_000)


cdef void check_deadline(State* state) noexcept nogil:
    """End the process if its leases are over, and the loop had ``GRACE_NS`` to renew them."""
    cdef const char* text = b"zmqcluster: the event loop is blocked, the lease of its strong names is over: exit 75\n"
    cdef uint64_t now = time_ns(LEASE_CLOCK)
    read_acks(state)
    lock(state.leases)
    cdef uint64_t deadline = deadline_ms(state.leases) * 1_000_000
    unlock(state.leases)
    if deadline == 0 or now + state.interval_ns * 5 // 4 + GRACE_NS < deadline:  # the next look is before that
        state.near_ns = 0
        return
    if state.near_ns == 0:
        state.near_ns = now
    if now >= deadline and now >= state.near_ns + GRACE_NS:
        write(2, text, strlen(text))
        _exit(BLOCKED_STATUS)


cdef void read_acks(State* state) noexcept nogil:
    """Read the acks that have arrived. If the loop uses their socket, they wait until the next time."""
    cdef Message frame
    cdef int size_bytes = 0
    if not try_lock_acks(state.leases):
        return
    while state.acks != NULL and size_bytes >= 0:
        state.zmq.msg_init(&frame)
        size_bytes = state.zmq.msg_recv(&frame, state.acks, NOBLOCK)
        if size_bytes >= 0:
            lock(state.leases)
            note_ack(state.leases, state.zmq.msg_data(&frame), size_bytes)
            unlock(state.leases)
        state.zmq.msg_close(&frame)
    unlock_acks(state.leases)


cdef void forward(State* state) noexcept nogil:
    cdef Message frame
    for _ in range(FORWARD_MAX):
        state.zmq.msg_init(&frame)
        if state.zmq.msg_recv(&frame, state.frames, NOBLOCK) < 0:
            state.zmq.msg_close(&frame)
            return
        send_up(state, state.zmq.msg_data(&frame), state.zmq.msg_size(&frame))
        if state.zmq.msg_size(&frame) == 0 or state.zmq.msg_send(&frame, state.gossip, NOBLOCK) < 0:
            state.zmq.msg_close(&frame)


cdef void send_up(State* state, const void* frame, size_t size_bytes) noexcept nogil:
    """The frame is lost if the loop uses the socket."""
    if size_bytes and try_lock_acks(state.leases):
        if state.uplink != NULL:
            state.zmq.send(state.uplink, frame, size_bytes, NOBLOCK)
        unlock_acks(state.leases)


cdef void forward_to_loop(State* state) noexcept nogil:
    """Pass on what peers have sent up to the XPUB. Their subscriptions begin with 0 or 1, and are only noted."""
    cdef Message frame
    cdef const uint8_t* content
    cdef int size_bytes
    for _ in range(FORWARD_MAX):
        state.zmq.msg_init(&frame)
        size_bytes = state.zmq.msg_recv(&frame, state.gossip, NOBLOCK)
        content = <const uint8_t*>state.zmq.msg_data(&frame)
        if size_bytes > 0 and content[0] > 1:
            state.zmq.msg_send(&frame, state.frames, NOBLOCK)
        elif size_bytes > 0 and content[0] == 1:
            state.demands |= demand_of(state, content + 1, size_bytes - 1)
        elif size_bytes > 0:
            state.demands &= ~demand_of(state, content + 1, size_bytes - 1)
        state.zmq.msg_close(&frame)
        if size_bytes < 0:
            return


cdef int demand_of(State* state, const uint8_t* prefix, size_t size_bytes) noexcept nogil:
    """Return the Demand that a subscription to ``prefix`` is; 0: it asks for other frames."""
    if size_bytes == 0:
        return ALL_GOSSIP
    if size_bytes == 1:
        return ALL_HEARTBEATS if prefix[0] == BEAT else 0
    if load_int(&state.has_heartbeat) and size_bytes == state.prefix_bytes:
        return OWN_HEARTBEATS if memcmp(prefix, state.heartbeat, size_bytes) == 0 else 0
    return 0


cdef void publish_heartbeat(State* state) noexcept nogil:
    """Publish a heartbeat if one is due. After a pause, missed ones are skipped."""
    cdef uint64_t now = now_ns()
    cdef uint64_t turned = load_u64(&state.turned_ns)
    cdef uint64_t lag_ms = (now - turned) // 1_000_000 if now > turned else 0
    if not is_publishing(state) or now < state.next_ns:
        return
    state.next_ns = now + until_heartbeat_ns(state.interval_ns)
    if lag_ms > LAG_MS_MAX:
        lag_ms = LAG_MS_MAX
    state.number += 1
    lock(state.leases)
    note_heartbeat(state.leases, state.number, time_ns(LEASE_CLOCK) // 1_000_000, lag_ms)
    unlock(state.leases)
    store_number(state.heartbeat + state.prefix_bytes, state.number, 8)
    store_number(state.heartbeat + state.prefix_bytes + 8, lag_ms, 4)
    state.zmq.send(state.gossip, state.heartbeat, state.prefix_bytes + TRAILER_BYTES, NOBLOCK)
    send_up(state, state.heartbeat, state.prefix_bytes + TRAILER_BYTES)


cdef void store_number(uint8_t* place, uint64_t value, int size_bytes) noexcept nogil:
    """Write ``value`` in big endian."""
    cdef int i
    for i in range(size_bytes):
        place[i] = <uint8_t>(value >> (8 * (size_bytes - 1 - i)))


cdef void answer_zap(State* state) noexcept nogil:
    """Answer one ZAP request of a libzmq handshake: 200 if the key is admitted, else 400. Source: RFC 27, ZAP."""
    cdef Message frames[ZAP_FRAMES]
    cdef Message* mechanism = &frames[5]
    cdef int count = receive_all(state, frames)
    cdef bint is_admitted = (
        count == 7 and equals(state, mechanism, "CURVE", 5) and has_admitted_key(state, &frames[6])
        or count == 8 and equals(state, mechanism, "PLAIN", 5) and has_admitted_key(state, &frames[7])
    )
    if count >= 2:
        state.zmq.send(state.zap, "1.0", 3, SNDMORE)
        state.zmq.msg_send(&frames[1], state.zap, SNDMORE)
        state.zmq.send(state.zap, "200" if is_admitted else "400", 3, SNDMORE)
        state.zmq.send(state.zap, "OK" if is_admitted else "key not admitted", 2 if is_admitted else 16, SNDMORE)
        state.zmq.send(state.zap, "", 0, SNDMORE)
        state.zmq.send(state.zap, "", 0, 0)
    for i in range(count if count < ZAP_FRAMES else ZAP_FRAMES):
        state.zmq.msg_close(&frames[i])


cdef bint has_admitted_key(State* state, Message* key) noexcept nogil:
    cdef const Keys* keys = load_keys(&state.keys)
    cdef size_t i
    for i in range(keys.count):
        if equals(state, key, &keys.content[i * KEY_BYTES], KEY_BYTES):
            return True
    return False


cdef int receive_all(State* state, Message* frames) noexcept nogil:
    """Receive one message into at most ZAP_FRAMES frames; return the count of all its frames."""
    cdef Message spare
    cdef Message* frame
    cdef int count = 0
    cdef bint more = True
    while more:
        frame = &frames[count] if count < ZAP_FRAMES else &spare
        state.zmq.msg_init(frame)
        if state.zmq.msg_recv(frame, state.zap, NOBLOCK) < 0:
            state.zmq.msg_close(frame)
            return count
        more = state.zmq.msg_more(frame)
        if frame == &spare:
            state.zmq.msg_close(frame)
        count += 1
    return count


cdef bint equals(State* state, Message* frame, const void* expected, size_t size_bytes) noexcept nogil:
    return (
        state.zmq.msg_size(frame) == size_bytes
        and memcmp(state.zmq.msg_data(frame), expected, size_bytes) == 0
    )
