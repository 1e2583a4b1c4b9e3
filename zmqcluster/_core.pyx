# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
# cython: binding=False, embedsignature=True, embedsignature.format=clinic
# cython: auto_pickle=False, emit_code_comments=False
"""The core: processes and their mailboxes, the run queue, and the connections to other nodes.

    event loop ── call_soon ──> Scheduler.drain ──> Process ── step ──> coroutine       (PyIter_Send, no asyncio.Task)
                                    │                  └───── call ──> plain handler    (one C call per message)
                                    └── at the end of the turn: flush ──> PeerConnection ──> FrameSender

One class, ``Process``, is a mailbox, a replacement for asyncio.Task, and the server that calls handlers. Sending
appends the message to a ring buffer and, if the receiver waits for one, the receiver to the run queue. The event
loop is thus entered once per turn, not once per message.

The state is in two classes, ``Process`` and ``Scheduler``. Their methods are what Python calls; everything else is
functions, one topic per file. Read the files in this order, which is also that of the includes at the end:

    native
        named_tuples.pxi        creates named tuples without calling their class
        slot_templates.pxi      the same for classes with slots

    native/process: messages, and what a coroutine can wait for
        awaitable.pxi           how ``await`` calls a function in C
        message_patterns.pxi    the patterns of a selective receive
        mailbox.pxi             the ring buffer of messages, and the class Mailbox
        messages.pxi            Exit, Down, Cast, and other messages of the package itself
        behaviour.pxi           the handlers of a server class, and the actions that they can return

    native/process: a process, from its first step to its end
        runnable.pxi            the base of everything that the run queue and the timers hold
        call.pxi                a request, and the future of its reply
        freelists.pxi           reuses Call and Cast objects
        process.pxi             the state of a process, and its interface of asyncio.Task
        deadlines.pxi           drops the calls whose callers have timed out
        service_time.pxi        estimates how long a handler takes
        overload_state.pxi      distinguishes a burst from sustained overload
        workload.pxi            the work in the mailbox of a server
        node_load.pxi           the work in the run queue; in native/scheduler
        load_shedding.pxi       refuses the calls that cannot be answered in time
        start_shedding.pxi      the same for the calls that start a worker
        delivery.pxi            delivery into a mailbox, which may be full
        message_bytes.pxi       estimates the memory of a message
        receive.pxi             the awaitables of receive()
        origins.pxi             the subscription that each message of a mailbox came from
        eviction.pxi            drops messages that are in a mailbox already
        mailbox_reader.pxi      lets a plain task read the mailbox of a process
        run_coroutine.pxi       runs a coroutine until it waits
        run_server.pxi          calls the handlers of a server
        commit_watch.pxi        notices the commits of other programs to a SQLite store
        change_queue.pxi        the durable servers that wait for the next transaction
        use_order.pxi           the durable servers of a kind, the longest idle first
        commit_tracker.pxi      the numbered changes of one durable server, and its held replies
        durable_server.pxi      holds a reply until the state that it shows is committed
        durable_backlog.pxi     bounds what waits for the store, and sends committed replies in turns
        durable_messages.pxi    copies the messages to a durable server, and confirms its casts
        draining.pxi            graceful shutdown of a durable server
        terminate.pxi           graceful stop of a server that overrides terminate
        server_flags.pxi        timeouts, hibernation, suspension and observers of servers
        lease_guard.pxi         keeps the holder of a lease from running after the lease has expired
        notices.pxi             notifies many recipients of the end of a process or a connection
        process_exit.pxi        unwinds a process, and notifies its callers, links and monitors
        process_info.pxi        the state of a process as a dict

    native/scheduler: the processes of one node
        process_table.pxi       finds a process by its id
        current_task.pxi        the result of asyncio.current_task()
        scheduler.pxi           the state of the node, and the methods for the layers above
        run_queue.pxi           runs what is ready, in turns of the event loop
        timers.pxi              timeouts and send_after
        names_aliases.pxi       registered names, and aliases
        spawn.pxi               starts processes and servers
        call_counts.pxi         counts calls by method and outcome, and how long they take
        tracing.pxi             passes the context of a distributed trace on
        work_scope.pxi          gives each process and handler its own scope of Sentry
        send.pxi                finds the destination of messages, calls and casts
        backlogs.pxi            the bytes in the mailboxes, and their limits
        back_pressure.pxi       pauses or refuses the senders to a full mailbox
        broadcast_routes.pxi    finds the receivers of a broadcast
        tallies.pxi             counts the messages of each topic and service
        broadcast_receivers.pxi delivers it to those on this node
        broadcast_copies.pxi    decides which of them get a copy
        links_monitors.pxi      links, monitors and exit signals
        process_api.pxi         the functions for the running process: send, receive, link, monitor, ...
        registry_entries.pxi    makes, looks up and selects the entries of registries
        typed_methods.pxi       call and cast, and the typed methods of servers
        fast_paths.pxi          fast paths of send, receive, cast and call for local mailboxes
        worker_calls.pxi        the first attempt of a call through Workers

    native/connection: other nodes
        peer_connection.pxi     the format of frames; writes envelopes for a peer
        open_calls.pxi          finds the call that a reply is for
        call_failures.pxi       sends the error of a call
        connection_lifecycle.pxi  the beginning and the end of a session
        flow_control.pxi        the order and the speed of sending
        worker_senders.pxi      makes the processes of a durable worker one sender
        congestion_window.pxi   how many bytes may be in flight
        peer_pressure.pxi       reports full mailboxes to peers
        internal_traffic.pxi    the messages of the package's own processes, which no full connection refuses
        broadcast_totals.pxi    counts the broadcasts of each scope, and keeps the time of the latest
        broadcast_links.pxi     encodes a broadcast once for all nodes
        incoming_broadcasts.pxi decodes it there, and finds its route
        broadcast_queues.pxi    lets other messages pass the broadcasts that wait
        deferred_encoding.pxi   saves memory when many long messages wait
        shared_memory.pxi       long messages between the nodes of one host
        incoming_frames.pxi     reads the frames of peers
        busy_polling.pxi        keeps the event loop awake while calls follow each other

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
    FREE_THREADED, Buffer, Cursor, RecordReader, decode_value, encode_payload, encode_value, get_text, get_varint,
    load16, load32, load64, put_varint, raise_current_error, record_reader, reserve, shared_get, shared_item, store32,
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

include "native/named_tuples.pxi"
include "native/slot_templates.pxi"
include "native/process/awaitable.pxi"
include "native/process/message_patterns.pxi"
include "native/process/mailbox.pxi"
include "native/process/messages.pxi"
include "native/process/behaviour.pxi"
include "native/process/runnable.pxi"
include "native/process/call.pxi"
include "native/process/freelists.pxi"
include "native/process/process.pxi"
include "native/process/deadlines.pxi"
include "native/process/service_time.pxi"
include "native/process/overload_state.pxi"
include "native/process/workload.pxi"
include "native/scheduler/node_load.pxi"
include "native/process/load_shedding.pxi"
include "native/process/start_shedding.pxi"
include "native/process/delivery.pxi"
include "native/process/message_bytes.pxi"
include "native/process/receive.pxi"
include "native/process/origins.pxi"
include "native/process/eviction.pxi"
include "native/process/mailbox_reader.pxi"
include "native/process/run_coroutine.pxi"
include "native/process/run_server.pxi"
include "native/process/commit_watch.pxi"
include "native/process/change_queue.pxi"
include "native/process/use_order.pxi"
include "native/process/commit_tracker.pxi"
include "native/process/durable_server.pxi"
include "native/process/durable_backlog.pxi"
include "native/process/durable_messages.pxi"
include "native/process/draining.pxi"
include "native/process/terminate.pxi"
include "native/process/server_flags.pxi"
include "native/process/lease_guard.pxi"
include "native/process/notices.pxi"
include "native/process/process_exit.pxi"
include "native/process/process_info.pxi"
include "native/scheduler/process_table.pxi"
include "native/scheduler/current_task.pxi"
include "native/scheduler/scheduler.pxi"
include "native/scheduler/run_queue.pxi"
include "native/scheduler/timers.pxi"
include "native/scheduler/names_aliases.pxi"
include "native/scheduler/spawn.pxi"
include "native/scheduler/call_counts.pxi"
include "native/scheduler/tracing.pxi"
include "native/scheduler/work_scope.pxi"
include "native/scheduler/send.pxi"
include "native/scheduler/backlogs.pxi"
include "native/scheduler/back_pressure.pxi"
include "native/scheduler/broadcast_receivers.pxi"
include "native/scheduler/tallies.pxi"
include "native/scheduler/broadcast_routes.pxi"
include "native/scheduler/broadcast_copies.pxi"
include "native/scheduler/links_monitors.pxi"
include "native/scheduler/process_api.pxi"
include "native/scheduler/registry_entries.pxi"
include "native/scheduler/typed_methods.pxi"
include "native/scheduler/fast_paths.pxi"
include "native/scheduler/worker_calls.pxi"
include "native/connection/congestion_window.pxi"
include "native/connection/peer_connection.pxi"
include "native/connection/open_calls.pxi"
include "native/connection/call_failures.pxi"
include "native/connection/connection_lifecycle.pxi"
include "native/connection/flow_control.pxi"
include "native/connection/worker_senders.pxi"
include "native/connection/peer_pressure.pxi"
include "native/connection/internal_traffic.pxi"
include "native/connection/broadcast_totals.pxi"
include "native/connection/broadcast_links.pxi"
include "native/connection/incoming_broadcasts.pxi"
include "native/connection/broadcast_queues.pxi"
include "native/connection/deferred_encoding.pxi"
include "native/connection/incoming_frames.pxi"
include "native/connection/shared_memory.pxi"
include "native/connection/busy_polling.pxi"
include "native/bus/deliveries.pxi"
include "native/bus/headers.pxi"
include "native/bus/gaps.pxi"
include "native/bus/lock.pxi"
include "native/bus/await_checks.pxi"
include "native/bus/quick_coroutine.pxi"
include "native/bus/signal_pipe.pxi"
include "native/bus/waiting.pxi"
include "native/bus/loop_activity.pxi"
include "native/bus/publisher.pxi"
include "native/bus/outbox.pxi"
include "native/bus/routing.pxi"
include "native/bus/history.pxi"
include "native/bus/queue_members.pxi"
include "native/bus/admission.pxi"
include "native/bus/conflation.pxi"
include "native/bus/sinks.pxi"
include "native/bus/last_messages.pxi"
include "native/bus/backlog.pxi"
include "native/bus/decoder.pxi"
include "native/bus/reader.pxi"
include "native/bus/call_chain.pxi"
include "native/bus/handler_calls.pxi"
include "native/bus/requester.pxi"
include "native/bus/requests.pxi"
include "native/bus/balancer.pxi"
include "native/bus/service_queue.pxi"
include "native/bus/service_calls.pxi"
include "native/bus/direct_sends.pxi"
include "native/bus/streams.pxi"
include "native/bus/stream_reader.pxi"
include "native/process/garbage_collection.pxi"
include "native/scheduler/other_threads.pxi"
