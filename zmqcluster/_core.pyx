# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
# cython: binding=False, embedsignature=True, embedsignature.format=clinic
# cython: auto_pickle=False, emit_code_comments=False
"""The core: the mailbox, the run queue and the dispatch of messages. The consistent-hash ring, which places keys on
nodes, is in native/hash_ring.pyx.

    send ── deliver ──> mailbox ──> run queue ──> dispatch ──┬─> plain handler    (one C call per message)
                                        │                    └─> coroutine        (PyIter_Send, no asyncio.Task)
                                        └── at the end of the turn: flush ──> PeerConnection ──> ROUTER/DEALER link

One class, ``Process``, has a mailbox, replaces asyncio.Task, and is the server that calls handlers. Sending appends the
message to a ring buffer and, if the receiver waits for one, the receiver to the run queue. The event loop is thus
entered once per turn, not once per message.

This file follows that path, in sections that begin with ``# ===``. The state is in two classes, ``Process`` and
``Scheduler``. Their methods are what Python calls; everything else is functions. The end of this file includes the
other parts, one concept per file:

    native
        named_tuples.pxi        creates named tuples without calling their class
        slot_templates.pxi      the same for classes with slots

    native/process: a process, from its first step to its end
        awaitable.pxi           how ``await`` calls a function in C
        messages.pxi            Exit, Down, Cast, and other messages of the package itself
        behaviour.pxi           the handlers of a server class, and the actions that they can return
        call.pxi                a request, and the future of its reply
        process.pxi             the state of a process, and its interface of asyncio.Task
        load_shedding.pxi       refuses the calls that cannot be answered in time
        message_bytes.pxi       estimates the memory of a message
        receive.pxi             the awaitables of receive(), and the patterns of a selective receive
        eviction.pxi            drops messages that are in a mailbox already
        run_coroutine.pxi       runs a coroutine until it waits
        server_flags.pxi        timeouts, hibernation, suspension, observers and leases
        process_exit.pxi        unwinds a process, and notifies its callers, links and monitors

    native/durable: servers that save their state
        use_order.pxi           the durable servers of a kind, the longest idle first
        commit_tracker.pxi      the numbered changes of one durable server, and the commits of other programs
        held_replies.pxi        holds a reply until the state that it shows is committed
        durable_messages.pxi    copies the messages to a durable server, and confirms its casts
        draining.pxi            graceful shutdown of a durable server
        worker_calls.pxi        the first attempt of a call through Workers

    native/scheduler: the processes of one node
        process_table.pxi       finds a process by its id
        scheduler.pxi           the state of the node, and the methods for the layers above
        timers.pxi              timeouts and send_after
        names.pxi               registered names, aliases, and the entries of registries
        spawn.pxi               starts processes and servers
        counts.pxi              counts calls by method, and messages by topic and service
        tracing.pxi             passes on the context of a distributed trace, and the scope of Sentry
        send.pxi                finds the destination of messages, calls and casts
        backlogs.pxi            the bytes in the mailboxes, and their limits
        back_pressure.pxi       pauses or refuses the senders to a full mailbox
        broadcasts.pxi          finds the receivers of a broadcast, and delivers it to those on this node
        links_monitors.pxi      links, monitors and exit signals
        process_api.pxi         the functions for the running process: send, receive, link, monitor, ...
        typed_methods.pxi       call and cast, and the typed methods of servers
        fast_paths.pxi          fast paths of send, receive, cast and call for local mailboxes

    native/connection: other nodes
        peer_connection.pxi     the format of frames; writes envelopes for a peer
        remote_calls.pxi        finds the call that a reply is for, sends the error of a call, and polls for replies
        connection_lifecycle.pxi  the beginning and the end of a session
        flow_control.pxi        the order and the speed of sending, and the memory of what waits
        congestion_window.pxi   how many bytes may be in flight
        senders.pxi             the rules for durable workers, for senders to full mailboxes, and for internal traffic
        peer_broadcasts.pxi     encodes a broadcast once for all nodes; decodes it there, and finds its route
        broadcast_queues.pxi    lets other messages pass the broadcasts that wait
        shared_memory.pxi       long messages between the nodes of one host
        incoming_frames.pxi     reads the frames of peers

    native/bus: the messages and requests of a Bus. Its __init__.py has their pictures, and lists its files

    native/process
        garbage_collection.pxi  shows the objects behind C pointers to the garbage collector

    native/scheduler
        other_threads.pxi       what threads other than the loop's may do

The codec (native/codec.pyx, with native/encoding) and the other .pyx files in native are extensions of their own.

A node's state is in its Scheduler. The running process, the call that it handles, the freelists and the tracer are
global; without the GIL, the first two are thread-local and there are no freelists.
The measurements behind the design are in docs/internals/decisions.
"""
cimport cython
from cpython.buffer cimport PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.contextvars cimport get_value
from cpython.list cimport PyList_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from cpython.ref cimport Py_DECREF, Py_INCREF, Py_XDECREF
from cpython.sequence cimport PySequence_GetItem
from cpython.type cimport PyType_IsSubtype
from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, realloc
from libc.string cimport memcmp, memcpy, memset
from posix.time cimport clock_gettime, timespec

from zmqcluster.native.codec cimport (
    FREE_THREADED, Buffer, Cursor, decode_value, encode_payload, encode_value, get_text, get_varint,
    load16, load32, load64, put_varint, raise_current_error, reserve, shared_get, shared_item, store32,
    store64, unchecked_put,
)
from zmqcluster.native.ids cimport Pid, Ref, new_pid, new_ref
from zmqcluster.native.frame_io cimport Frame, FrameReceiver, FrameSender
from zmqcluster.native.hash_ring cimport key_hash
from zmqcluster.native.long_payload cimport LongPayload, adopt_memory
from zmqcluster.native.timer_wheel cimport (
    LEVELS, SLOTS, TimerEntry, Wheel, entry_due, wheel_add, wheel_next, wheel_pop, wheel_remove, wheel_reset,
    wheel_take_slot,
)
from zmqcluster.support.system.c_library cimport COARSE_CLOCK, LEASE_CLOCK, MONOTONIC_CLOCK, current_thread, trim_heap
from zmqcluster.support.system.fork_count cimport forks_count

import asyncio
import collections
import contextvars
import heapq
import inspect
import itertools
import sys
import warnings
import weakref
from asyncio import CancelledError, InvalidStateError
from functools import partial
from types import GenericAlias, MemberDescriptorType, UnionType
from typing import Any

from zmqcluster import errors
from zmqcluster.support import constants
from zmqcluster.native.brief_text import brief_call
from zmqcluster.native.codec import decode, encode, encode_stored, viewable
from zmqcluster.native.data_copies import copy_data
from zmqcluster.native.mutability import mutability_of
from zmqcluster.native.shapes.shape import is_partial
from zmqcluster.native.plain_function import run_plain
from zmqcluster.native.wire_names import wire_name
from zmqcluster.errors import (
    AlreadyRegistered, AlreadyReplied, CallingSelf, CallRefused, CallTimeout, ClusterError, ConfigError, DecodeError,
    EncodeError, FrameTooLarge, InternalError, LinkBusy, MailboxFull, NoConnectionError, NoProcessError, NoSuchMethod,
    NotInProcess, NotRegistered, Overloaded, ProcessExit, Refusal, ServerExited, SeveralNodes, UnsendableReply,
    UsageError, find_process_exit,
)
from zmqcluster.exits import Crashed, ExitReason, Kill, Killed, NoConnection, NoProcess, Normal, Shutdown, Superseded

ctypedef void* Thread                               # as ``current_thread`` returns it

cdef extern from "Python.h":
    ctypedef struct PyTypeObject:
        pass
    ctypedef enum PySendResult:
        PYGEN_RETURN
        PYGEN_ERROR
        PYGEN_NEXT
    PySendResult PyIter_Send(PyObject* iterator, PyObject* argument, PyObject** result)
    int PyContext_Enter(object) except -1
    int PyContext_Exit(object) except -1
    object PyContext_Copy(object)
    object PyContext_CopyCurrent()
    PyObject* PyObject_Call(PyObject* callable, PyObject* arguments, PyObject* keywords)
    PyObject* Py_None
    object steal "(PyObject *)"(PyObject* owned)    # the object of a reference that the caller owns, and gives up
    void PyErr_SetObject(object, object)
    PyObject* PyErr_Occurred()
    PyObject* PyDict_GetItemWithError(PyObject*, PyObject*)
    int PyDict_SetItem(PyObject*, PyObject*, PyObject*) except -1
    tuple PyTuple_New(Py_ssize_t)
    void PyTuple_SET_ITEM(object, Py_ssize_t, object)
    PyObject* PyTuple_GET_ITEM(object, Py_ssize_t)
    bint PyObject_IS_GC(PyObject*)
    void PyObject_GC_UnTrack(PyObject*)
    void PyObject_GC_Track(PyObject*)
    bint PyObject_GC_IsTracked(object)
    Py_ssize_t Py_REFCNT(PyObject*)
    PyTypeObject* Py_TYPE(PyObject*)
    Py_ssize_t PyTuple_GET_SIZE(object)
    PyObject** PySequence_Fast_ITEMS(object)
    bint PyCoro_CheckExact(object)
    bint PyObject_TypeCheck(object, PyTypeObject*)
    object PyType_GenericAlloc(PyTypeObject*, Py_ssize_t)
    int PySet_Contains(object, object) except -1
    bint PyFunction_Check(object)
    PyObject* PyFunction_GET_CODE(object)
    ctypedef struct PyCodeObject:
        int co_flags
    int CO_COROUTINE

cdef extern from *:
    """
    #ifdef Py_GIL_DISABLED
    #define zc_mutex PyMutex
    #define zc_lock(mutex) PyMutex_Lock(mutex)
    #define zc_unlock(mutex) PyMutex_Unlock(mutex)
    #else
    #define zc_mutex char
    #define zc_lock(mutex)
    #define zc_unlock(mutex)
    #endif
    """
    ctypedef char Mutex "zc_mutex"                  # does nothing with the GIL. No Python code may run while it is held
    void lock "zc_lock"(Mutex*) noexcept
    void unlock "zc_unlock"(Mutex*) noexcept


# === The mailbox: a ring buffer of object pointers.
#
#      head                       head + used
#        v                            v
#    [ . m m _ m m m _ m . . . . . . .]      m message, _ hole left by a selective receive, . free
#
# The slot at the head and the last slot in use are never holes, so used == 0 means empty, and taking the first message
# is O(1). ``used`` includes the holes; ``holes`` is their number. The capacity is a power of two.

cdef struct Ring:
    PyObject** slots
    uint32_t capacity
    uint32_t head
    uint32_t used
    uint32_t holes


cdef int ring_grow(Ring* ring) except -1:
    cdef uint32_t capacity = 4 if ring.capacity == 0 else ring.capacity * 2
    cdef PyObject** slots = <PyObject**>PyMem_Malloc(capacity * sizeof(PyObject*))
    cdef uint32_t first
    if slots == NULL:
        raise MemoryError
    if ring.used:
        first = ring.capacity - ring.head
        if first > ring.used:
            first = ring.used
        memcpy(slots, ring.slots + ring.head, first * sizeof(PyObject*))
        memcpy(slots + first, ring.slots, (ring.used - first) * sizeof(PyObject*))
    PyMem_Free(ring.slots)
    ring.slots = slots
    ring.capacity = capacity
    ring.head = 0
    return 0


cdef inline int ring_push(Ring* ring, object message) except -1:
    if ring.used == ring.capacity:
        ring_grow(ring)
    Py_INCREF(message)
    ring.slots[(ring.head + ring.used) & (ring.capacity - 1)] = <PyObject*>message
    ring.used += 1
    return 0


cdef int ring_push_front(Ring* ring, object message) except -1:
    if ring.used == ring.capacity:
        ring_grow(ring)
    Py_INCREF(message)
    ring.head = (ring.head - 1) & (ring.capacity - 1)
    ring.slots[ring.head] = <PyObject*>message
    ring.used += 1
    return 0


cdef void ring_trim(Ring* ring) noexcept:
    """Remove holes at both ends, and free a large buffer that is empty."""
    while ring.holes and ring.used and ring.slots[ring.head] == NULL:
        ring.head = (ring.head + 1) & (ring.capacity - 1)
        ring.used -= 1
        ring.holes -= 1
    while ring.holes and ring.used and ring.slots[(ring.head + ring.used - 1) & (ring.capacity - 1)] == NULL:
        ring.used -= 1
        ring.holes -= 1
    if ring.used == 0 and ring.capacity > 256:
        PyMem_Free(ring.slots)
        ring.slots = NULL
        ring.capacity = 0
        ring.head = 0


cdef inline PyObject* ring_pop(Ring* ring) noexcept:
    """Take the first message; the ring is not empty. The caller owns the reference."""
    cdef PyObject* message = ring.slots[ring.head]
    ring.head = (ring.head + 1) & (ring.capacity - 1)
    ring.used -= 1
    if ring.holes or (ring.used == 0 and ring.capacity > 256):
        ring_trim(ring)
    return message


cdef inline PyObject* ring_at(Ring* ring, uint32_t position) noexcept:
    return ring.slots[(ring.head + position) & (ring.capacity - 1)]


cdef inline uint32_t ring_slot(Ring* ring, uint32_t position) noexcept:
    return (ring.head + position) & (ring.capacity - 1)


cdef void ring_replace(Ring* ring, uint32_t position, object message) noexcept:
    cdef PyObject* replaced = ring_at(ring, position)
    Py_INCREF(message)
    ring.slots[ring_slot(ring, position)] = <PyObject*>message
    Py_XDECREF(replaced)


cdef inline PyObject* ring_take(Ring* ring, uint32_t position) noexcept:
    """Take the message ``position`` slots after the head; the others keep their order."""
    cdef uint32_t slot = (ring.head + position) & (ring.capacity - 1)
    cdef PyObject* message = ring.slots[slot]
    if position == 0:
        return ring_pop(ring)
    ring.slots[slot] = NULL
    ring.holes += 1
    ring_trim(ring)
    return message


cdef void ring_clear(Ring* ring) noexcept:
    cdef PyObject* message
    while ring.used:
        message = ring_pop(ring)
        Py_XDECREF(message)
    PyMem_Free(ring.slots)
    ring.slots = NULL
    ring.capacity = 0
    ring.head = 0


cdef list ring_list(Ring* ring):
    """The messages in their order; they stay."""
    cdef uint32_t position
    messages = []
    for position in range(ring.used):
        if ring_at(ring, position) != NULL:
            messages.append(<object>ring_at(ring, position))
    return messages


cdef enum:
    DROP_NEW
    DROP_OLD
    REFUSE


cdef uint8_t policy_of(str policy) except 255:
    if policy == "drop_new":
        return DROP_NEW
    if policy == "drop_old":
        return DROP_OLD
    if policy == "refuse":
        return REFUSE
    raise ConfigError(f"a mailbox policy is 'drop_new', 'drop_old' or 'refuse', not {policy!r}")


cdef class Mailbox:
    """A queue of messages in order of arrival that also allows selective receives.

    Args:
        bound: messages held at most; None for no bound.
        policy: what a full mailbox does: ``drop_new``, ``drop_old``, or ``refuse`` (raise ``MailboxFull``).
    """
    cdef Ring ring
    cdef readonly object bound
    cdef readonly str policy

    def __init__(self, bound=None, str policy not None="drop_new"):
        policy_of(policy)
        if bound is not None and (type(bound) is not int or bound < 1):
            raise ConfigError(f"a mailbox bound is an int of at least 1, not {bound!r}")
        self.bound = bound
        self.policy = policy

    def __dealloc__(self):
        ring_clear(&self.ring)

    def put(self, message):
        """Append ``message``; return False when the mailbox was full, so that this or an older message was dropped.

        Raises:
            MailboxFull: the policy is ``refuse`` and the bound is reached.
        """
        cdef bint full = self.bound is not None and self.ring.used - self.ring.holes >= <uint32_t>self.bound
        if full:
            if self.policy == "refuse":
                raise MailboxFull(None, self.bound)
            if self.policy == "drop_new":
                return False
            Py_XDECREF(ring_pop(&self.ring))
        ring_push(&self.ring, message)
        return not full

    def take(self):
        """Remove and return the first message; LookupError when there is none."""
        if self.ring.used == 0:
            raise LookupError("the mailbox is empty")
        return steal(ring_pop(&self.ring))

    def take_match(self, match):
        """Remove and return the first message that ``match`` accepts: a type, a pattern or a predicate.

        Raises:
            LookupError: no message matches; the mailbox is as before.
        """
        cdef uint32_t position = 0
        cdef PyObject* message
        while position < self.ring.used:
            message = ring_at(&self.ring, position)
            if message != NULL:
                taken = <object>message             # owned, because the predicate may remove it from the mailbox
                if matches(match, taken):
                    if position < self.ring.used and ring_at(&self.ring, position) == message:
                        ring_take(&self.ring, position)
                        Py_DECREF(taken)
                        return taken
                    raise InternalError("a predicate changed the mailbox")
            position += 1
        raise LookupError("no message matches")

    def clear(self):
        """Drop every message."""
        ring_clear(&self.ring)
        self.ring.used = self.ring.holes = 0

    def __len__(self):
        return self.ring.used - self.ring.holes

    def __iter__(self):
        return iter(ring_list(&self.ring))


# === Delivery of messages into a mailbox.
#
# A full bounded mailbox drops or refuses messages. A call that is dropped fails at once. Undroppable messages are
# always accepted, so a mailbox can hold more messages than its bound.

cdef uint32_t MEASURED_MAILBOX = 4      # from this length on, each doubling is measured, in case no sample meets it
cdef uint32_t LONG_MAILBOX = 65536      # from this length on, each doubling of an unbounded mailbox is reported


cdef inline int deliver(Process process, object message) except -1:
    if process.exited or process.exiting:
        return 0
    if process.mailbox_rules & (HAS_BOUND | HAS_ORIGINS):
        return deliver_by_rules(process, message)
    if must_grow(process):
        _held = process  # a hook may end it
        notice_growth(process)
    return push_message(process, message)


cdef int deliver_by_rules(Process process, object message) except -1:
    _held = process  # a hook may end it
    if process.mailbox_rules & HAS_BOUND and not make_room(process, message):
        return 0
    return push_with_origin(process, message, None)


cdef int push_with_origin(Process process, object message, Receivers receivers) except -1:
    """Append a broadcast to ``receivers``, or with None a direct message, whatever the bound."""
    if must_grow(process):
        notice_growth(process)
    if process.exited or process.exiting:           # a hook ended it
        return 0
    if process.mailbox.used == 0:
        end_origins(process)
    if receivers is not None:
        if not process.mailbox_rules & HAS_ORIGINS:
            begin_origins(process, receivers.add_loss)
        record_origin(process, receivers.subscription)
    elif process.mailbox_rules & HAS_ORIGINS:
        record_origin(process, None)
    return push_message(process, message)


cdef inline bint must_grow(Process process) noexcept:
    return process.mailbox.used == process.mailbox.capacity and process.mailbox.capacity >= MEASURED_MAILBOX


cdef inline int push_message(Process process, object message) except -1:
    ring_push(&process.mailbox, message)
    if process.waiting:
        process.waiting = 0
        enqueue(process)
    elif not process.queued and process.mailbox.used & (process.mailbox.used - 1) == 0:
        notice_busy(process)
    return 0


cdef int notice_busy(Process process) except -1:
    """Measure each doubling while the process awaits something else: its ring may have grown long before."""
    if process.mailbox.used >= MEASURED_MAILBOX and process is not running_process():
        _held = process  # a hook may end it
        add_arrivals(process, last_message_bytes(process), 0)
    return 0


cdef int notice_growth(Process process) except -1:
    add_arrivals(process, last_message_bytes(process), 0)
    if process.mailbox.capacity >= LONG_MAILBOX:
        process.scheduler.call_hook("on_long_mailbox", (process.pid(), process.mailbox.used))
    return 0


cdef inline int deliver_call(Process process, Call call) except -1:
    if process.behaviour is None or process.flags & CLEANING_UP:
        return deliver_or_refuse(process, call)
    if needs_admission(process) and not admit(process, call):
        return 0
    return deliver(process, call)


cdef int deliver_or_refuse(Process process, Call call) except -1:
    """Deliver a call. A process without a behaviour handles no system calls: a ``stop`` to it fails at once."""
    if process.flags & CLEANING_UP and not is_system_message(process, call):
        return call.fail_with(NoProcessError(call.server))
    if process.behaviour is None and is_system_message(process, call):
        return call.fail_with(NoSuchMethod(code_of(process), "call", call.method))
    return deliver(process, call)


cdef int set_bound(Process process, object bound, str policy) except -1:
    if type(bound) is not int or not 1 <= bound <= 0x7FFFFFFF:
        raise ConfigError(f"a mailbox bound is an int of at least 1, not {bound!r}")
    process.ensure_extras()
    process.extras.policy = policy_of(policy)
    process.extras.bound = bound
    process.mailbox_rules |= HAS_BOUND
    return 0


cdef bint make_room(Process process, object message) except -1:
    """Whether a bounded mailbox accepts ``message``; drops another one for it if its policy says so."""
    if process.mailbox.used - process.mailbox.holes < process.extras.bound or is_undroppable(process, message):
        return True
    report_full(process)
    if process.exiting or process.exited:           # the hook ended it
        if type(message) is Call:
            (<Call>message).fail_with(ServerExited(process.pid(), process.outcome))
        return False
    if process.extras.policy == DROP_OLD:
        drop_oldest(process, message)
        return True
    error = MailboxFull(process.pid(), process.extras.bound)
    if type(message) is Call:
        (<Call>message).fail_with(error)
    elif process.extras.policy == REFUSE:
        raise error
    return False


cdef bint is_undroppable(Process process, object message) except -1:
    """Without Exit, Down and UndroppableMessage a process might wait forever. A system call ends a suspension."""
    return (type(message) is Exit or type(message) is Down or isinstance(without_topic(message), UndroppableMessage)
            or is_system_message(process, message))


cdef int report_full(Process process) except -1:
    process.scheduler.dropped_messages += 1
    process.scheduler.call_hook("on_overload", ("mailbox_full", subject_of(process), 1))
    process.scheduler.call_hook("on_full_mailbox", (process.pid(), process.extras.bound))
    return 0


# === Runnable: the base class of what the run queue and the timers hold: processes, calls and delayed messages.
#
# A Runnable keeps its reference to the scheduler until it is freed, also when the garbage collector frees both: its
# timer may still be on the wheel, and code that runs at the end of a process may reply to a call.

@cython.no_gc                       # see garbage_collection.pxi
cdef class Runnable:
    """Some fields belong to Process. They are here because they fill bytes that would be padding."""
    cdef TimerEntry timer
    cdef Scheduler scheduler
    cdef uint8_t queued
    cdef uint8_t phase
    cdef uint8_t waiting            # for a message
    cdef uint8_t timed_out
    cdef uint8_t stepping
    cdef uint8_t exiting            # outcome holds the reason
    cdef uint8_t exited
    cdef uint8_t in_context

    cdef int run(self) except -1:
        """Called in its turn by the run queue. Returns the work done, in messages."""
        return 0

    cdef int on_timer(self) except -1:
        return 0


cdef Py_ssize_t TIMER_OFFSET = 0    # of ``timer`` in a Runnable


cdef inline Runnable runnable_of(TimerEntry* entry):
    return <Runnable><PyObject*>(<char*>entry - TIMER_OFFSET)


cdef int find_timer_offset() except -1:
    global TIMER_OFFSET
    cdef Runnable runnable = Runnable()
    TIMER_OFFSET = <char*>&runnable.timer - <char*><PyObject*>runnable
    return 0


find_timer_offset()


# === The run queue, and the turn that drains it.
#
# The first Runnable that becomes ready asks the event loop for a turn. The turn runs everything that is ready, also
# what becomes ready meanwhile, in this order. After TURN_NS_MAX the rest waits for the next turn, so that the loop can
# handle its sockets and timers. What the processes wrote to other nodes is sent at the end of the turn.
#
# A batch of frames that comes while processes are ready has a turn of its own, and asks for another one. A busy node
# therefore runs up to TURNS_MAX turns in a row, which saves much polling. A node with slow handlers does not: see
# native/process/load_shedding.pxi.

cdef dict ASYNCIO = vars(asyncio)                   # nest_asyncio sets a flag there

cdef uint64_t TURN_NS_MAX = constants.TURN_NS_MAX
cdef uint64_t LONG_TURN_NS_MAX = constants.LONG_TURN_NS_MAX
cdef uint32_t TURNS_MAX = constants.TURNS_MAX
cdef uint32_t VIRTUAL_TURN_MAX = 4096               # messages in a turn on a virtual clock, which stands still


cdef inline int enqueue(Runnable runnable) except -1:
    if runnable.queued:
        return 0
    runnable.queued = 1
    ring_push(&runnable.scheduler.ready, runnable)
    return 0 if runnable.scheduler.turn_requested else request_turn(runnable.scheduler)


cdef int request_turn(Scheduler scheduler) except -1:
    if not scheduler.turn_requested:
        scheduler.turn_requested = 1
        if scheduler.turns_waiting < (1 if scheduler.strain == STRAINED else TURNS_MAX):
            scheduler.turns_waiting += 1
            scheduler.call_soon(scheduler.drain_callback, context=scheduler.turn_context)
    return 0


cdef inline bint defer_turn(Scheduler scheduler) noexcept:
    """Let nothing request a turn until ``send_without_turn``. Return False if one will run anyway."""
    if scheduler.turn_requested:
        return False
    scheduler.turn_requested = 1
    return True


cdef int send_without_turn(Scheduler scheduler) except -1:
    """Send the frames at once, unless processes are ready. A turn for them alone costs more than a single message."""
    try:
        if scheduler.dirty and not scheduler.ready.used:
            flush_connections(scheduler)
    finally:
        scheduler.turn_requested = 0
        if scheduler.dirty or scheduler.ready.used:
            request_turn(scheduler)
    return 0


def call_and_send(Scheduler scheduler not None, function, *arguments):
    """In a callback of the loop: call ``function``, and send what it has written without a further iteration."""
    cdef bint has_deferred = defer_turn(scheduler)
    try:
        function(*arguments)
    finally:
        if has_deferred:
            send_without_turn(scheduler)


cdef int drain(Scheduler scheduler) except -1:
    """Run one turn, then send what the processes wrote to other nodes.

    A running process can call this, for example by closing its node. Then all others get their turn.
    """
    cdef Process outer = running_process()
    cdef object outer_task = None if outer is None else outer.scheduler.current_task
    scheduler.turns += 1
    scheduler.thread = current_thread()
    if "_nest_patched" in ASYNCIO:
        allow_nested_loops(scheduler)
    if outer is not None:
        set_current_task(outer.scheduler, None)
        set_running(None)
    try:
        run_ready(scheduler)
    finally:
        set_current_task(scheduler, None)
        zc_clear_stop()
        if outer is not None:
            set_running(outer)
            set_current_task(outer.scheduler, outer_task)
        if scheduler.dirty:
            flush_connections(scheduler)
        scheduler.turn_requested = 0
        if scheduler.ready.used:
            request_turn(scheduler)
    return 0


cdef int allow_nested_loops(Scheduler scheduler) except -1:
    """What runs in this turn may run the loop once more, inside of it: there we need turns in another context."""
    scheduler.turn_context = PyContext_Copy(scheduler.context)
    scheduler.turn_requested = scheduler.turns_waiting = 0
    return 0


cdef inline int notice_nest_asyncio(Scheduler scheduler) except -1:
    """Allow nested loops in the middle of a turn, if code that runs in it has just applied nest_asyncio.

    Called where plain tasks send something, or begin to wait for a call or a process.
    """
    if scheduler.turn_context is scheduler.context and "_nest_patched" in ASYNCIO:
        allow_nested_loops(scheduler)
        return request_turn(scheduler)
    return 0


cdef int run_ready(Scheduler scheduler) except -1:
    """Run what is ready, in a context for plain handlers. Turns can be nested, each with a context of its own."""
    outer_context = scheduler.handler_context
    scheduler.handler_context = PyContext_Copy(scheduler.context)
    PyContext_Enter(scheduler.handler_context)
    try:
        return run_queue(scheduler)
    finally:
        PyContext_Exit(scheduler.handler_context)
        scheduler.handler_context = outer_context


cdef int renew_handler_context(Scheduler scheduler) except -1:
    """A plain handler has set a context variable: let no other handler see it."""
    PyContext_Exit(scheduler.handler_context)
    scheduler.handler_context = PyContext_Copy(scheduler.context)
    PyContext_Enter(scheduler.handler_context)
    return 0


cdef int run_queue(Scheduler scheduler) except -1:
    """Run everything that is ready until the turn is over. An exception is reported to the loop; the others run on."""
    cdef uint32_t total = 0
    begin_turn(scheduler)
    while scheduler.ready.used:
        try:
            if run_some(scheduler, &total):
                break
        except Exception as error:
            total += 64
            scheduler.report_error("zmqcluster: a step of a process failed", error)
    scheduler.turn_ended_ns = clock_ns(scheduler)
    if scheduler.turn_ended_ns - scheduler.turn_began_ns > LONG_TURN_NS:
        on_long_turn(scheduler)
    return 0


cdef int begin_turn(Scheduler scheduler) except -1:
    """Set the length of this turn. If the last one left something, it may take twice as long as the loop did since.

    In that time the loop may have stepped a process that sends many messages between two ``asyncio.sleep(0)``, and
    mailboxes would fill faster than they are read.
    """
    cdef uint64_t now_ns = clock_ns(scheduler)
    scheduler.turn_ns_max = TURN_NS_MAX
    if scheduler.turn_over:
        scheduler.turn_ns_max = min(max(TURN_NS_MAX, 2 * (now_ns - scheduler.turn_ended_ns)), LONG_TURN_NS_MAX)
    scheduler.turn_over = 0
    scheduler.turn_began_ns = now_ns
    return 0


cdef int run_some(Scheduler scheduler, uint32_t* total) except -1:
    """Run until the turn is over, then return 1. The clock is read every 64 messages, and by code that handles several.

    It is not read after each one, because code written for asyncio depends on what happens within one ``sleep(0)``.
    """
    cdef uint32_t next_check = total[0] + 64
    while scheduler.ready.used:
        runnable = steal(ring_pop(&scheduler.ready))
        (<Runnable>runnable).queued = 0
        if collecting_thread != NULL and type(runnable) is not PendingRequest:
            make_late_wakes()
        total[0] += (<Runnable>runnable).run()
        if total[0] >= next_check:
            next_check = total[0] + 64
            if total[0] > VIRTUAL_TURN_MAX if scheduler.virtual else is_turn_over(scheduler):
                return 1
        if scheduler.turn_over:
            return 1
    return 0


cdef inline bint is_turn_over(Scheduler scheduler) noexcept:
    """Whether this turn has taken turn_ns_max."""
    if not scheduler.virtual and monotonic_ns() - scheduler.turn_began_ns > scheduler.turn_ns_max:
        scheduler.turn_over = 1
    return scheduler.turn_over


# === Dispatch: a server process calls the handler for each message, and replies with its result.
#
#    serve ──> handle ──┬─> plain handler ──────────────────────────┬─> handle_result ──> reply, or run a ServerAction
#                       └─> async handler ── step ─> handler_returned ┘
#
# The slow path is a coroutine of the layer above, for example one that runs ``terminate`` after an exception. It is
# stepped to its end before the next message is handled.
#
# Each call that was taken from the mailbox is replied to, or fails when the process ends. ``current_message`` is the
# message whose handler has not finished; ``open_calls`` are the calls whose handler returned without a reply.

cdef extern from *:
    """
    static ZC_THREAD_LOCAL PyObject *zc_current_call, *zc_current_server;
    """
    PyObject* current_call "zc_current_call"        # its plain handler runs now, see caller()
    PyObject* current_server "zc_current_server"    # the process that runs that handler

cdef extern from *:
    """
    /* Two contexts share their variables until one is set, and until then they are equal at once. After that the
       values are compared; one that cannot be counts as changed. PyObject_RichCompare would take four times as long. */
    static inline int zc_are_contexts_equal(PyObject *one, PyObject *other) {
        PyObject *equal = Py_TYPE(one)->tp_richcompare(one, other, Py_EQ);
        if (equal == NULL)
            PyErr_Clear();
        Py_XDECREF(equal);
        return equal == Py_True;
    }
    /* PyObject_Vectorcall, without its checks for a function that is written in Python. */
    static inline PyObject *zc_vectorcall(PyObject *callable, PyObject **arguments, size_t count) {
        vectorcallfunc call = PyFunction_Check(callable) ? ((PyFunctionObject *)callable)->vectorcall : NULL;
        return (call ? call : PyObject_Vectorcall)(callable, arguments, count, NULL);
    }
    """
    PyObject* zc_vectorcall(PyObject* callable, PyObject** arguments, size_t count) noexcept
    bint zc_are_contexts_equal(PyObject* one, PyObject* other) noexcept


cdef int serve(Process process) except -1:
    """Handle messages until the share of this process in the turn is used up. Returns the work done, in messages."""
    cdef Scheduler scheduler = process.scheduler
    cdef uint32_t count = 0
    cdef PyObject* message
    cdef Process outer = running_process()
    cdef bint is_timed = scheduler.strain or process.flags & HAS_WORKLOAD
    set_current_task(scheduler, process)
    set_running(process)
    process.waiting = 0
    process.stepping = 1
    try:
        if process.timed_out:
            on_server_timeout(process)
        while process.mailbox.used and count < scheduler.server_messages_max and process.phase == SERVING:
            if is_timed or may_have_expired(process.mailbox.slots[process.mailbox.head]):
                is_timed = True
                if shed_first(process):
                    count += 1
                    continue
            if process.flags:
                message = take_allowed(process)
                if message == NULL:
                    break
            else:
                message = ring_pop(&process.mailbox)
            taken = steal(message)
            count += 1
            process.bits.hibernated = 0
            if scheduler.has_sentry:
                handle_in_own_scope(process, taken)
            else:
                handle(process, taken)
            if is_timed:
                end_timing(process)
                if scheduler.turn_over:
                    break
            if process.exiting or process.exited or process.pause_count:
                break
            if not process.mailbox.used:
                break
            if (count & (count - 1) == 0 or process.bits.never_paused) and is_turn_over(scheduler):
                break                               # the clock is read after 1, 2, 4 ... messages
    except Exception as error:
        scheduler.report_error(f"{process!r} lost a message", error)
    finally:
        process.stepping = 0
        set_running(outer)
    if process.mailbox.used and (process.phase != SERVING or scheduler.strain == STRAINED):
        notice_queue(process)
    wait_or_requeue(process)
    return count + 1


cdef inline int wait_or_requeue(Process process) except -1:
    """After a message: run again in a later turn, or wait for the mailbox."""
    if process.exited:
        return 0
    if process.exiting or (process.phase == SERVING and has_message(process)):
        enqueue(process)
    elif process.phase == SERVING and not (process.flags and is_draining(process) and end_if_drained(process)):
        process.waiting = 1
    return 0


cdef inline int handle(Process process, object message) except -1:
    """Call the handler for ``message``, and handle its result."""
    cdef PyObject* result
    cdef Behaviour behaviour = process.behaviour    # held: the handler may become another, or end its node
    if type(message) is Call and lacks_room_for_reply(<Call>message) and may_refuse_as_busy(process, <Call>message):
        (<Call>message).refuse_as_busy()
        return 0
    if behaviour.is_durable:
        message = take_durable(process, message)
        if message is NOTHING:                      # it was refused
            return 0
    if process.flags & OBSERVED:
        message = as_taken(message)
        call_observer(process, "in", message, None)
    if behaviour.is_durable and not is_parent_exit(process, message):
        message = as_taken(message)
        result = invoke_as_worker(behaviour, process, enter_worker_context(process.scheduler), message)
    elif type(message) is Cast:
        result = invoke_cast(behaviour, <PyObject*>process.server, <Cast>message)
    elif type(message) is Call:
        result = invoke_call(behaviour, process, <Call>message)
    elif is_parent_exit(process, message):
        if process.flags & OWES_TERMINATE:
            return begin_exit(process, (<Exit>message).reason)
        return run_slow_path(process, behaviour.on_parent_exit(process.server, (<Exit>message).reason), message)
    else:
        message = as_taken(message)
        result = invoke(<PyObject*>behaviour.handle_info, <PyObject*>process.server, <PyObject*>message, NULL)
    if result == NULL:
        return handle_no_result(process, message)
    value = steal(result)
    if process.scheduler.is_inherited:
        process.scheduler.call_hook("on_child_back", (None, False))
    if must_isolate_context(<PyObject*>process.scheduler):
        renew_handler_context(process.scheduler)
    if value is None and type(message) is not Call and not (
            process.exiting or process.flags or process.behaviour.is_durable):
        return 0                                    # nobody asks for this result
    return handle_result(process, message, value)


cdef bint may_refuse_as_busy(Process process, Call call) except -1:
    """The package's own calls always run. So do casts with a receipt, whose sender would not repeat them."""
    return (call.callee is None and not is_system_call(call) and not is_receipted(call)
            and getattr(type(process.server), "_sheds_load", False))


cdef PyObject* invoke_as_worker(Behaviour behaviour, Process process, WorkerContext entered, object message) noexcept:
    cdef PyObject* result
    if type(message) is Cast:
        result = invoke_cast(behaviour, <PyObject*>process.server, <Cast>message)
    elif type(message) is Call:
        result = invoke_call(behaviour, process, <Call>message)
    else:
        result = invoke(<PyObject*>behaviour.handle_info, <PyObject*>process.server, <PyObject*>message, NULL)
    exit_worker_context(process.scheduler, entered)
    return result


cdef int handle_no_result(Process process, object message) except -1:
    """Handle the exception that the handler has raised, and that is set. If none is, the method does not exist."""
    if PyErr_Occurred() == NULL:
        return refuse_method(process, message)
    try:
        raise_current_error()
    except BaseException as error:
        if process.scheduler.is_inherited:
            process.scheduler.call_hook("on_child_back", (error, False))
        if must_isolate_context(<PyObject*>process.scheduler):
            renew_handler_context(process.scheduler)
        if process.flags & TRACED:
            leave_trace(process, error)
        if type(error) is TypeError and error.__traceback__.tb_next is None:
            return refuse_arguments(process, message, error)
        return handle_exception(process, message, error)


cdef inline bint must_isolate_context(PyObject* scheduler) noexcept:
    """Whether a plain handler has set context variables, which no other handler may see."""
    return ((<Scheduler>scheduler).handler_context is not None and not zc_are_contexts_equal(
        <PyObject*>(<Scheduler>scheduler).handler_context, <PyObject*>(<Scheduler>scheduler).context))


# --- calling handlers
#
# These functions return NULL, and leave the exception set, when the handler raised: this takes less time than ``try``.

cdef inline PyObject* invoke_cast(Behaviour behaviour, PyObject* server, Cast cast) noexcept:
    if cast.method is None:
        return invoke(<PyObject*>behaviour.handle_cast, server, <PyObject*>cast.request, NULL)
    return invoke_method(<PyObject*>behaviour.casts, <PyObject*>cast.method, server, <PyObject*>cast.request,
                         <PyObject*>cast.keywords)


cdef inline PyObject* invoke_call(Behaviour behaviour, Process process, Call call) noexcept:
    global current_call, current_server
    cdef PyObject* result
    cdef PyObject* outer_call = current_call
    cdef PyObject* outer_server = current_server
    current_call, current_server = <PyObject*>call, <PyObject*>process
    call.replier_id = process.sender_id
    if call.method is None:
        result = invoke(<PyObject*>behaviour.handle_call, <PyObject*>process.server, <PyObject*>call.request,
                        <PyObject*>call)
    else:
        result = invoke_method(<PyObject*>behaviour.calls, <PyObject*>call.method, <PyObject*>process.server,
                               <PyObject*>call.request, <PyObject*>call.keywords)
    current_call, current_server = outer_call, outer_server
    return result


cdef inline PyObject* invoke(PyObject* function, PyObject* server, PyObject* first, PyObject* second) noexcept:
    """Call function(server, first), or function(server, first, second) unless ``second`` is NULL."""
    cdef PyObject* arguments[3]
    arguments[0] = server
    arguments[1] = first
    arguments[2] = second
    return zc_vectorcall(function, arguments, 2 if second == NULL else 3)


cdef PyObject* invoke_method(PyObject* methods, PyObject* name, PyObject* server, PyObject* positional,
                             PyObject* keywords) noexcept:
    """Call a typed method: function(server, *positional, **keywords). NULL without an exception if none exists."""
    cdef PyObject* arguments[7]
    cdef Py_ssize_t count = PyTuple_GET_SIZE(<object>positional)
    cdef Py_ssize_t position
    cdef PyObject* function = PyDict_GetItemWithError(methods, name)
    if function == NULL:
        return NULL
    if keywords != Py_None or count >= 7:
        full = (<object>server, *<tuple>positional)
        return PyObject_Call(function, <PyObject*>full, NULL if keywords == Py_None else keywords)
    arguments[0] = server
    for position in range(count):
        arguments[position + 1] = PyTuple_GET_ITEM(<object>positional, position)
    return zc_vectorcall(function, arguments, count + 1)


# --- errors of the caller: no handler ran, and the server keeps running

cdef int refuse_method(Process process, object message) except -1:
    """Handle a Call or Cast whose method does not exist."""
    if process.flags & TRACED:
        leave_trace(process, None)
    if type(message) is Call:
        return (<Call>message).fail_with(NoSuchMethod(process.behaviour.name, "call", (<Call>message).method))
    return refuse_cast(process, message, "it has no such method")


cdef int refuse_arguments(Process process, object message, object error) except -1:
    """Handle arguments that do not fit the method. For handle_call and the like this is an error of the server."""
    if type(message) is Call and (<Call>message).method is not None:
        return (<Call>message).fail_with(error.with_traceback(None))
    if type(message) is Cast and (<Cast>message).method is not None:
        return refuse_cast(process, message, error)
    return handle_exception(process, message, error)


cdef int refuse_cast(Process process, Cast cast, object problem) except -1:
    process.scheduler.call_hook("on_refused_cast", (process.behaviour.name, cast.method, problem))
    if process.behaviour.is_durable and state_of(process.server).receipt is not None:
        send_receipt(state_of(process.server))
    return 0


# --- after the handler

cdef int handle_result(Process process, object message, object value) except -1:
    """Handle what the handler of ``message`` returned: send the reply, or run the ServerAction."""
    if process.exiting:                             # it sent itself an exit signal, and may have caught ProcessExit
        process.current_message = message
        if process.flags & TRACED:
            leave_trace(process, None)
        if PyCoro_CheckExact(value):
            value.close()
        return 0
    if PyCoro_CheckExact(value):
        return await_handler(process, value, message)
    if process.flags & (OBSERVED | TRACED):
        after_handler(process, message, value)
    if process.behaviour.is_durable:
        if type(message) is Call:
            value = reply_of_now(value)
        if settle_result(process, message, value):
            return 0
    if value is not None and (isinstance(value, ServerAction) or is_action_class(value)):
        if type(value) is not NoReply or (<NoReply>value).timeout_s is not None:
            return run_slow_path(process, process.behaviour.on_action(process.server, message, value), message)
        if type(message) is Call:
            add_open_call(process, <Call>message)
    elif type(message) is Call:
        if (<Call>message).state == REPLIED and value is not None:
            return handle_exception(process, message, AlreadyReplied(repr(message)))
        (<Call>message).reply_with(value)
    return 0


cdef int after_handler(Process process, object message, object value) except -1:
    """Notify the observer and the tracer of this server that its handler has returned ``value``."""
    if process.flags & TRACED:
        leave_trace(process, None)
    if process.flags & OBSERVED:
        call_observer(process, "out", message, value)
    return 0


cdef int await_handler(Process process, object coroutine, object message) except -1:
    """Step an async handler. Until it has ended no other message is handled."""
    process.current_message = message
    process.coroutine = coroutine
    if process.flags & TRACED:
        continue_trace(process)
    process.phase = HANDLING
    if process.ensure_extras().server_context is None:
        process.extras.server_context = process.scheduler.context if process.context is None else process.context
        if is_durable(process):
            process.extras.server_context = context_for_worker(process.extras.server_context)
    process.context = PyContext_Copy(process.extras.server_context)     # hides what one caller sets from the next
    continue_scope(process)
    step(process)
    return 0


cdef int run_slow_path(Process process, object coroutine, object message) except -1:
    """Step ``coroutine`` as the server, before any other message is handled."""
    process.current_message = message
    process.coroutine = coroutine
    process.phase = SLOW_PATH
    continue_scope(process)
    step(process)
    return 0


cdef int handler_returned(Process process, object value) except -1:
    """An async handler or a slow path returned."""
    cdef bint was_handling = process.phase == HANDLING
    message = process.current_message
    process.current_message = None
    take_coroutine(process)
    process.phase = SERVING
    if was_handling:
        handle_result(process, message, value)
    elif process.behaviour.is_durable:
        settle_result(process, None, None)
    if not was_handling and type(message) is Call:
        add_open_call(process, <Call>message)
    if process.flags & HAS_WORKLOAD:
        end_service(process)
    if not process.stepping:
        wait_or_requeue(process)
    return 0


cdef int handler_raised(Process process, object error) except -1:
    """An async handler or a slow path raised ``error``."""
    message = process.current_message
    take_coroutine(process)
    if process.phase == HANDLING:
        process.phase = SERVING
        process.current_message = None
    handle_exception(process, message, error)
    if process.flags & HAS_WORKLOAD:
        end_service(process)
    if not process.stepping:
        wait_or_requeue(process)
    return 0


cdef int handle_exception(Process process, object message, object error) except -1:
    """Handle what a handler or the slow path raised."""
    if process.phase == SLOW_PATH:                  # ends the server; no further callback runs
        reason = error.reason if type(error) is ProcessExit else process.scheduler.crash_reason(process, error)
        return begin_exit(process, reason)
    if process.exiting:                             # the exit signal decides whether terminate runs
        process.current_message = message
        return 0
    if type(error) is Refusal and type(message) is Call:
        if process.behaviour.is_durable and settle_result(process, message, error):
            return 0
        return (<Call>message).refuse_with(error)
    if isinstance(error, (KeyboardInterrupt, SystemExit)):
        process.current_message = message
        begin_exit(process, Shutdown(type(error).__name__))
        process.scheduler.call_hook("on_interrupt", (error,))
        return 0
    return run_slow_path(process, process.behaviour.on_exception(process.server, message, error), message)


# --- open calls: taken and not replied to; the calls themselves are the nodes of a linked list

cdef int add_open_call(Process process, Call call) except -1:
    """Add a call, so that it fails when the process ends."""
    if call.state != OPEN or call.callee is not None:
        return 0
    call.callee = process
    call.replier_id = process.sender_id
    process.scheduler.open_calls_count += 1
    call.next_open = process.open_calls
    if process.open_calls is not None:
        process.open_calls.previous_open = call
    process.open_calls = call
    return 0


cdef int remove_open_call(Process process, Call call) except -1:
    process.scheduler.open_calls_count -= 1
    if call.previous_open is not None:
        call.previous_open.next_open = call.next_open
    else:
        process.open_calls = call.next_open
    if call.next_open is not None:
        call.next_open.previous_open = call.previous_open
    call.next_open = None
    call.previous_open = None
    call.callee = None
    return wake_draining(process) if process.flags & HAS_STOPPER else 0


# === The other parts of the core, which the docstring describes

include "native/named_tuples.pxi"
include "native/slot_templates.pxi"
include "native/process/awaitable.pxi"
include "native/process/messages.pxi"
include "native/process/behaviour.pxi"
include "native/process/call.pxi"
include "native/process/process.pxi"
include "native/process/load_shedding.pxi"
include "native/process/message_bytes.pxi"
include "native/process/receive.pxi"
include "native/process/eviction.pxi"
include "native/process/run_coroutine.pxi"
include "native/durable/use_order.pxi"
include "native/durable/commit_tracker.pxi"
include "native/durable/held_replies.pxi"
include "native/durable/durable_messages.pxi"
include "native/durable/draining.pxi"
include "native/process/server_flags.pxi"
include "native/process/process_exit.pxi"
include "native/scheduler/process_table.pxi"
include "native/scheduler/scheduler.pxi"
include "native/scheduler/timers.pxi"
include "native/scheduler/names.pxi"
include "native/scheduler/spawn.pxi"
include "native/scheduler/counts.pxi"
include "native/scheduler/tracing.pxi"
include "native/scheduler/send.pxi"
include "native/scheduler/backlogs.pxi"
include "native/scheduler/back_pressure.pxi"
include "native/scheduler/broadcasts.pxi"
include "native/scheduler/links_monitors.pxi"
include "native/scheduler/process_api.pxi"
include "native/scheduler/typed_methods.pxi"
include "native/scheduler/fast_paths.pxi"
include "native/durable/worker_calls.pxi"
include "native/connection/congestion_window.pxi"
include "native/connection/peer_connection.pxi"
include "native/connection/remote_calls.pxi"
include "native/connection/connection_lifecycle.pxi"
include "native/connection/flow_control.pxi"
include "native/connection/senders.pxi"
include "native/connection/peer_broadcasts.pxi"
include "native/connection/broadcast_queues.pxi"
include "native/connection/incoming_frames.pxi"
include "native/connection/shared_memory.pxi"
include "native/bus/deliveries.pxi"
include "native/bus/coroutines.pxi"
include "native/bus/waiting.pxi"
include "native/bus/publisher.pxi"
include "native/bus/outbox.pxi"
include "native/bus/routing.pxi"
include "native/bus/history.pxi"
include "native/bus/admission.pxi"
include "native/bus/sinks.pxi"
include "native/bus/backlog.pxi"
include "native/bus/reader.pxi"
include "native/bus/handler_calls.pxi"
include "native/bus/requests.pxi"
include "native/bus/balancer.pxi"
include "native/bus/services.pxi"
include "native/bus/direct_sends.pxi"
include "native/bus/streams.pxi"
include "native/bus/stream_reader.pxi"
include "native/process/garbage_collection.pxi"
include "native/scheduler/other_threads.pxi"
