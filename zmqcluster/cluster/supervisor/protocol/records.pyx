# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""Record of a supervised child, and its spec: the values that a cluster supervisor handles by the thousand.

    children.child    id  created_ms  ended  generation  owner  version  state  pid  spec
    children.plan     server  args  kwargs  name  restart  shutdown_ms  max_restarts  max_restarts_ms
                      └─── start_arguments ────┘
                      └─────────────────────────── content ─────────────────────────────────────────┘

Every node keeps the records of all children, but only one starts a child. A spec therefore keeps its fields in their
wire encoding, and copies those bytes between messages. ``start_arguments`` decodes the first four.
Neither class can be part of a reference cycle, so the garbage collector need not visit them.

This file is Cython because it reads and writes the codec's buffers through C pointers.

These successive records of one child show the fields that decide which of two records is valid:

    id      created_ms  ended  generation  owner  version  state
    "DON-7"        100      0           1   a#12     1003  running      first requested at 100 ms, placed on a
    "DON-7"        100      0           2   b#40     1000  starting     a was lost, b took over
    "DON-7"        100      0           3   c#41        0  starting     b shuts down, and has handed it to c
    "DON-7"        100      0           3   c#41     1008  stopping     it is being terminated
    "DON-7"        100    900           3   c#41     1009  terminated   ends every life that began up to 900 ms
    "DON-7"        950    900           1   a#13     1001  running      requested again

A *life* of a child lasts from its first ``ensure``, at ``created_ms``, until it is terminated or finishes. Of two lives
the earlier is valid, so a node that requests a child it does not know yet does not stop the running one. Within a life
the higher generation is valid, then the smaller owner. The owner is the pid of a replica of the supervisor. The next
generation begins when another replica takes the child over from a lost owner, or when the owner hands it to another.
Only the owner writes the versions from ``OWN_VERSION`` on. A lower version comes from the replica that handed the child
over, and is the number of consecutive failed starts. As a result ``supersedes`` orders any two records of an id that
can exist, and with ``merge`` all replicas converge.

After a split brain a child may run twice: on its first owner, and where it was taken over by a superseding record. If
the first owner was in a minority, its process is stopped, because most nodes have used the other one. Otherwise the
first owner takes the child back, with the next generation and its old ``since``. A minority that returns therefore
disturbs no child.

    generation    how often the owner changed << 20 | since, the number of the change with which this run began
"""
cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memcpy

from zmqcluster.native.codec cimport (
    FREE_THREADED, Buffer, Cursor, OwnFields, close_extension, decode_value, encode_value, get_number, get_text,
    open_extension, put, put_byte, put_number, reserve, skip_value,
)
from zmqcluster.native.hash_ring cimport hash_of, key_hash
from zmqcluster.native.ids cimport Pid

from zmqcluster.errors import EncodeError, RemoteProtocolError

__all__ = [
    "FAILED", "FIRST_GENERATION", "OWN_VERSION", "SINCE_BITS", "SINCE_MAX", "STARTING", "WAITING",
    "ChildRecord", "ReplicatedChildSpec", "ids_owned_by", "merge", "owner_nodes", "record_bytes", "revokes",
    "supersedes",
]

cdef enum:
    BITS = 20
    MAX = (1 << BITS) - 1
    FIRST = 1
    OWN = 1_000  # two nodes may give a child to one owner at the same time; what the owner writes is later

SINCE_BITS, SINCE_MAX, FIRST_GENERATION, OWN_VERSION = BITS, MAX, FIRST, OWN
STARTING, WAITING, FAILED = "starting", "waiting", "failed"

cdef int SPEC_DEPTH = 8  # no message has a spec deeper inside, so a receiver accepts what was encoded here
cdef Buffer encoded  # reused by every checksum, to avoid allocations; not without the GIL


@cython.final
@cython.no_gc
cdef class ReplicatedChildSpec(OwnFields):
    """The child spec that replicas send each other. ``server`` is ``module:qualname``, resolved where it starts.

    Raises:
        EncodeError: an argument cannot be sent.
    """

    __match_args__ = ("server", "args", "kwargs", "name", "restart", "shutdown_ms", "max_restarts", "max_restarts_ms")

    def __init__(
        self, str server not None, tuple args=(), dict kwargs=None, name=None, str restart not None="permanent",
        int64_t shutdown_ms=5_000, int64_t max_restarts=3, int64_t max_restarts_ms=5_000,
    ):
        cdef Buffer buffer
        cdef int field = 0
        buffer.bytes = NULL
        buffer.used = buffer.room = 0
        self.restart = restart
        self.shutdown_ms = shutdown_ms
        self.max_restarts = max_restarts
        self.max_restarts_ms = max_restarts_ms
        try:
            for value in (server, args, kwargs, name, restart, shutdown_ms, max_restarts, max_restarts_ms):
                encode_value(&buffer, value, SPEC_DEPTH)
                field += 1
            self.content = PyBytes_FromStringAndSize(buffer.bytes, buffer.used)
        except EncodeError as error:
            path = error.path.replace("message", f"message.{self.__match_args__[field]}", 1)
            raise EncodeError(path, error.problem) from None
        finally:
            free(buffer.bytes)

    cdef int write_fields(self, Buffer* buffer, int depth) except -1:
        cdef size_t size_bytes = PyBytes_GET_SIZE(self.content)
        memcpy(reserve(buffer, size_bytes), PyBytes_AS_STRING(self.content), size_bytes)
        buffer.used += size_bytes
        return 0

    cdef int read_fields(self, Cursor* cursor, int depth) except -1:
        cdef const char* start = cursor.at
        get_text(cursor)
        skip_value(cursor, depth)
        skip_value(cursor, depth)
        skip_value(cursor, depth)
        self.restart = get_text(cursor)
        self.shutdown_ms = get_number(cursor, depth)
        self.max_restarts = get_number(cursor, depth)
        self.max_restarts_ms = get_number(cursor, depth)
        self.content = PyBytes_FromStringAndSize(start, cursor.at - start)
        return 0

    def start_arguments(self):
        """Return server, args, kwargs and name. Raises DecodeError, such as for a class that is not imported here."""
        cdef Cursor cursor = self.cursor()
        server = get_text(&cursor)
        args = decode_value(&cursor, 0)
        kwargs = decode_value(&cursor, 0)
        return server, args, kwargs, decode_value(&cursor, 0)

    cdef Cursor cursor(self):
        cdef Cursor cursor
        cursor.origin = cursor.at = PyBytes_AS_STRING(self.content)
        cursor.end = cursor.origin + PyBytes_GET_SIZE(self.content)
        return cursor

    cdef object decoded(self, int field):
        cdef Cursor cursor = self.cursor()
        while field:
            skip_value(&cursor, 0)
            field -= 1
        return decode_value(&cursor, 0)

    @property
    def server(self):
        return self.decoded(0)

    @property
    def args(self):
        return self.decoded(1)

    @property
    def kwargs(self):
        return self.decoded(2)

    @property
    def name(self):
        return self.decoded(3)


@cython.final
@cython.no_gc
cdef class ChildRecord(OwnFields):
    """The state of the child ``id``, as written by ``owner``. ``spec`` is None once it has ended."""

    __match_args__ = ("id", "created_ms", "ended", "generation", "owner", "version", "state", "pid", "spec")

    def __init__(
        self, str id not None, int64_t created_ms, int64_t ended, int64_t generation, Pid owner not None,
        int64_t version, str state not None, Pid pid, ReplicatedChildSpec spec,
    ):
        self.id = id
        self.created_ms = created_ms
        self.ended = ended
        self.generation = generation
        self.owner = owner
        self.version = version
        self.state = state
        self.pid = pid
        self.spec = spec

    cdef int write_version(self, Buffer* buffer, int depth) except -1:
        """Write the first six fields: they identify this version of the record."""
        put(buffer, self.id, depth)
        put_number(buffer, self.created_ms)
        put_number(buffer, self.ended)
        put_number(buffer, self.generation)
        put(buffer, self.owner, depth)
        put_number(buffer, self.version)
        return 0

    cdef int write_fields(self, Buffer* buffer, int depth) except -1:
        self.write_version(buffer, depth)
        put(buffer, self.state, depth)
        put(buffer, self.pid, depth)
        put(buffer, self.spec, depth)
        return 0

    cdef int read_fields(self, Cursor* cursor, int depth) except -1:
        self.id = <str?>decode_value(cursor, depth)
        self.created_ms = get_number(cursor, depth)
        self.ended = get_number(cursor, depth)
        self.generation = get_number(cursor, depth)
        self.owner = <Pid?>decode_value(cursor, depth)
        self.version = get_number(cursor, depth)
        self.state = get_text(cursor)
        self.pid = decode_value(cursor, depth)
        self.spec = decode_value(cursor, depth)
        return 0

    cdef ChildRecord changed(
        self, int64_t ended, int64_t generation, Pid owner, int64_t version, str state, Pid pid,
        ReplicatedChildSpec spec,
    ):
        cdef ChildRecord record = ChildRecord.__new__(ChildRecord)
        record.id = self.id
        record.created_ms = self.created_ms
        record.ended = ended
        record.generation = generation
        record.owner = owner
        record.version = version
        record.state = state
        record.pid = pid
        record.spec = spec
        return record

    @staticmethod
    def first(str child_id, ReplicatedChildSpec spec, Pid owner, ChildRecord before, int64_t now_ms):
        """Return the first record of a new life. ``before``: the last record of the id, whose lives it ends."""
        cdef int64_t ended = 0 if before is None else max(before.ended, before.created_ms)
        return ChildRecord(child_id, max(now_ms, ended + 1), ended, FIRST, owner, 0, STARTING, None, spec)

    @property
    def has_ended(self):
        """Whether the child has ended permanently. The record is kept for a while, to supersede late ones."""
        return self.created_ms <= self.ended

    @property
    def is_active(self):
        """Whether a process runs or will be started."""
        return self.created_ms > self.ended and self.state != FAILED

    @property
    def since(self):
        """The order in which the runs of this life began."""
        return self.generation & MAX

    @property
    def failures(self):
        """The number of starts that failed in a row, elsewhere, before the owner got the child."""
        return self.version if self.version < OWN else 0

    @property
    def rank(self):
        """The rank of the child's name: it shows the registry that two holders are runs of one child."""
        return self.created_ms << BITS | self.generation & MAX

    cpdef uint64_t checksum(self) except? 0:
        """Return 64 bits that identify this version: the hash of an encoded tuple of its first six fields."""
        cdef size_t start
        cdef Buffer own = Buffer(bytes=NULL, used=0, room=0)
        cdef Buffer* buffer = &own if FREE_THREADED else &encoded
        buffer.used = 0
        try:
            start = open_extension(buffer, False)
            put_byte(buffer, 0x96)  # an array of six
            self.write_version(buffer, 1)
            close_extension(buffer, 1, start, False)
            return hash_of(buffer.bytes, buffer.used)
        finally:
            free(own.bytes)

    cpdef int bucket(self) except -1:
        """Return the child's bucket in the table, 0 to 63: the top six bits of the hash of its id."""
        return <int>(key_hash(self.id) >> 58)

    cpdef ChildRecord next_version(self, str state, Pid pid):
        """Return the owner's next record."""
        cdef int64_t version = max(self.version, <int64_t>OWN) + 1
        return self.changed(self.ended, self.generation, self.owner, version, state, pid, self.spec)

    def taken_over(self, Pid owner not None, str state not None=STARTING, Pid pid=None):
        """Return the record with which ``owner`` takes the child over. ``pid``: its process, if it runs already."""
        return self.next_generation(owner, self.next_since(), OWN, state, pid)

    def given_to(self, Pid owner not None, int64_t failures):
        """Return the record with which the owner gives the child to ``owner``, another replica, which starts it."""
        state = WAITING if self.state == WAITING else STARTING
        return self.next_generation(owner, self.next_since(), min(failures, <int64_t>OWN - 1), state, None)

    def taken_back(self, ChildRecord mine not None):
        """Return the record with which the owner of ``mine`` takes the child back from the owner of this record."""
        return self.next_generation(mine.owner, mine.generation & MAX, OWN, mine.state, mine.pid)

    cdef int64_t next_since(self):
        return min((self.generation >> BITS) + 1 + FIRST, <int64_t>MAX)

    cdef ChildRecord next_generation(self, Pid owner, int64_t since, int64_t version, str state, Pid pid):
        cdef int64_t generation = ((self.generation >> BITS) + 1) << BITS | since
        return self.changed(self.ended, generation, owner, version, state, pid, self.spec)

    def as_ended(self, str state not None, Pid owner not None, int64_t now_ms):
        """Return the record with which ``owner`` ends the child, in this life and all earlier ones."""
        return self.changed(max(now_ms, self.created_ms), self.generation, owner, self.version + 1, state, None, None)

    def with_end(self, int64_t ended):
        """Return the record with the end of all lives up to ``ended``."""
        return self.changed(ended, self.generation, self.owner, self.version, self.state, self.pid, self.spec)


# --- which of two records of one child is valid

cpdef bint supersedes(ChildRecord new, ChildRecord old) except -1:
    """Whether ``new`` is valid and ``old`` is not. Neither has ended."""
    if new.created_ms != old.created_ms:
        return new.created_ms < old.created_ms
    if new.generation != old.generation:
        return new.generation > old.generation
    if new.owner != old.owner:
        return new.owner < old.owner
    return new.version > old.version


def merge(ChildRecord known not None, ChildRecord received not None):
    """Return the record that follows from both; ``known`` itself if ``received`` adds nothing."""
    cdef int64_t until = max(known.ended, received.ended)
    cdef ChildRecord best
    if known.created_ms > until:
        best = received if received.created_ms > until and supersedes(received, known) else known
    elif received.created_ms > until:
        best = received
    else:
        return received if end_order(received) > end_order(known) else known
    return best if best.ended == until else best.with_end(until)


cdef tuple end_order(ChildRecord record):
    return record.ended, record.created_ms, record.generation, record.version


def revokes(ChildRecord record not None, ChildRecord mine not None):
    """Whether the run that was started for ``mine`` is no longer valid, given ``record``."""
    return mine.created_ms <= record.ended or (record.created_ms > record.ended and supersedes(record, mine))


# --- many records: what a peer sends

def owner_nodes(list records not None, dict restart_types not None):
    """Return the nodes of the records' owners. Raises RemoteProtocolError: a record or its spec is invalid."""
    cdef dict nodes = {}
    cdef ChildRecord record
    for each in records:
        if type(each) is not ChildRecord or not is_complete(each, restart_types):
            raise RemoteProtocolError(f"{each!r:.200} is not a valid child record")
        record = each
        nodes[record.owner.node] = None
    return nodes


cdef bint is_complete(ChildRecord record, dict restart_types) except -1:
    if record.spec is None:
        return record.created_ms <= record.ended
    return record.spec.restart in restart_types and record.spec.max_restarts_ms > 0


def record_bytes(ChildRecord record not None):
    """Return about how many bytes ``record`` takes in a message."""
    return 100 + len(record.id) + (0 if record.spec is None else len(record.spec.content))


def ids_owned_by(str node not None, list records not None):
    """Return the ids of those records whose owner is on ``node``."""
    cdef ChildRecord record
    return [record.id for record in records if record.owner.node == node]
