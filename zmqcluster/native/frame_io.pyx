# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""Interface between the core and a transport: FrameReceiver and FrameSender, and direct calls of libzmq.

    ROUTER --drain_raw--> FrameReceiver (the core's dispatcher)        FrameSender (one connection) --zmq_send--> DEALER

Their methods are C, so no Python object is made for a frame. Python code calls the methods that end in ``_batch`` and
``_bytes``.

libzmq is not linked. ``load_library`` looks its functions up in the library that pyzmq has loaded, because both use the
same sockets. Measured: the p50 of a call is a quarter lower than through ``Socket.send`` and ``recv``.

Rules: the GIL is held, and nothing blocks. A handle is valid from the opening of its socket until
``SocketFrameSender.detach``; the transport ensures this.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport EAGAIN, EHOSTUNREACH, EINTR
from libc.stdlib cimport free, malloc
from libc.string cimport memcpy

from zmqcluster.support.constants import PART_BYTES_MAX

cdef extern from "dlfcn.h" nogil:
    void* dlopen(const char*, int)
    void* dlsym(void*, const char*)
    int RTLD_NOW
    int RTLD_NOLOAD


cdef class FrameReceiver:
    """Takes the received frames, in batches: ``begin``, ``feed`` for each frame, ``end``.

    ``feed`` returns 1 if the batch has taken long enough and must end, else 0.
    """

    cdef int begin(self) except -1:
        raise NotImplementedError("FrameReceiver.begin")

    cdef int feed(self, const char* source, size_t source_bytes, const char* data, size_t data_bytes) except -1:
        raise NotImplementedError("FrameReceiver.feed")

    cdef int end(self) except -1:
        raise NotImplementedError("FrameReceiver.end")

    def begin_batch(self):
        """Begin a batch."""
        self.begin()

    def feed_bytes(self, bytes source not None, bytes frame not None):
        """Take a frame of the connection with the routing id ``source``; return whether the batch must end."""
        return self.feed(
            PyBytes_AS_STRING(source), PyBytes_GET_SIZE(source), PyBytes_AS_STRING(frame), PyBytes_GET_SIZE(frame)
        ) == 1

    def end_batch(self):
        """End the batch: run the processes that got messages, and send what they wrote."""
        self.end()


cdef class CallableFrameReceiver(FrameReceiver):
    """A FrameReceiver that calls ``feed(source, frame)`` per frame, and ``begin()`` and ``end()`` around a batch.

    If ``feed`` returns True, the batch ends.
    """

    def __init__(self, feed, begin=None, end=None):
        self.on_feed = feed
        self.on_begin = begin
        self.on_end = end

    cdef int begin(self) except -1:
        if self.on_begin is not None:
            self.on_begin()
        return 0

    cdef int feed(self, const char* source, size_t source_bytes, const char* data, size_t data_bytes) except -1:
        return self.on_feed(
            PyBytes_FromStringAndSize(source, <Py_ssize_t>source_bytes),
            PyBytes_FromStringAndSize(data, <Py_ssize_t>data_bytes),
        ) is True

    cdef int end(self) except -1:
        if self.on_end is not None:
            self.on_end()
        return 0


cdef class Frame:
    """A frame in allocated memory: ``size_bytes`` from ``at`` on."""

    def __dealloc__(self):
        free(self.memory)


cdef class FrameSender:
    """Sends frames on one connection. ``push`` returns 1, or 0 if the connection is full: push the frame again later.

    Long envelopes are sent in parts of at most ``part_bytes_max``, and payloads in batches of about that length.
    """

    def __cinit__(self):
        self.part_bytes_max = PART_BYTES_MAX

    def allow_long_parts(self, size_t bytes_max):
        """For a connection that is not encrypted, where long parts are not slower."""
        self.part_bytes_max = bytes_max

    cdef int notify(self, object callback) except -1:
        """Call the transport during a push. The core may put that off: see bus/direct_sends.pxi."""
        if self.run_callback is None:
            callback()
        else:
            self.run_callback(callback)
        return 0

    cdef int push(self, const char* data, size_t data_bytes) except -1:
        raise NotImplementedError("FrameSender.push")

    cdef int push_two(self, const char* head, size_t head_bytes, const char* body, size_t body_bytes) except -1:
        """``push`` a frame that is in two pieces."""
        cdef bytes frame = PyBytes_FromStringAndSize(NULL, head_bytes + body_bytes)
        memcpy(PyBytes_AS_STRING(frame), head, head_bytes)
        memcpy(PyBytes_AS_STRING(frame) + head_bytes, body, body_bytes)
        return self.push(PyBytes_AS_STRING(frame), PyBytes_GET_SIZE(frame))

    cdef int push_frame(self, Frame frame) except -1:
        """``push`` a frame that nobody needs afterwards: the sender may keep its memory."""
        return self.push(frame.at, frame.size_bytes)

    def push_bytes(self, bytes frame not None):
        """Return whether the frame was sent; False: the connection is full."""
        return self.push(PyBytes_AS_STRING(frame), PyBytes_GET_SIZE(frame)) == 1


cdef class CallableFrameSender(FrameSender):
    """A FrameSender that calls ``send(frame)``, which returns whether the frame was sent."""

    def __init__(self, send):
        self.send = send

    cdef int push(self, const char* data, size_t data_bytes) except -1:
        return 1 if self.send(PyBytes_FromStringAndSize(data, <Py_ssize_t>data_bytes)) else 0


cdef class SocketFrameSender(FrameSender):
    """A FrameSender for the libzmq socket ``handle`` (pyzmq's ``Socket.underlying``).

    When the socket is full, nothing is sent until ``unblock``: libzmq copies a frame before it finds out that there is
    no room. Sending may consume the event that the socket's descriptor was about to signal, so ``check_events()`` is
    called when the socket is full and, until ``expect_no_replies``, after a push that leaves a frame to read.

    On a ROUTER, ``source`` names the connection. One that has ended counts as full.
    """

    def __init__(self, size_t handle, check_events, bytes source not None=b""):
        library()
        self.source = source
        self.handle = <void*>handle
        self.check_events = check_events
        self.expects_replies = self.keeps_frames = self.is_compiled = True

    cdef int push(self, const char* data, size_t data_bytes) except -1:
        return self.push_two(data, data_bytes, NULL, 0)

    cdef int push_two(self, const char* head, size_t head_bytes, const char* body, size_t body_bytes) except -1:
        cdef Message message
        if self.blocked or self.handle == NULL:
            return 0
        if zmq.msg_init_size(&message, head_bytes + body_bytes) < 0:
            raise_error(zmq.error())
        memcpy(zmq.msg_data(&message), head, head_bytes)
        if body_bytes:
            memcpy(<char*>zmq.msg_data(&message) + head_bytes, body, body_bytes)
        try:
            return self.send(&message)
        finally:
            zmq.msg_close(&message)                 # of a message that was sent nothing is left

    cdef int push_frame(self, Frame frame) except -1:
        cdef Message message
        cdef char* copy = NULL
        if self.blocked or self.handle == NULL:
            return 0
        if zmq.msg_init_data(&message, frame.at, frame.size_bytes, free_memory, frame.memory) < 0:
            raise_error(zmq.error())
        try:
            if self.send(&message):
                return 1
            copy = <char*>malloc(frame.size_bytes)
            if copy == NULL:
                raise MemoryError
            memcpy(copy, frame.at, frame.size_bytes)
            return 0
        finally:
            zmq.msg_close(&message)                 # frees the memory, if libzmq has not taken the message
            frame.memory = frame.at = copy

    cdef bint send(self, Message* message) except -1:
        """Return whether libzmq has taken the message."""
        cdef bint is_sent = False
        cdef bint was_checked = False
        while not is_sent and not self.blocked:
            is_sent = self.try_send(message)
            if is_sent or zmq.error() == EINTR:
                continue
            if zmq.error() != EAGAIN and zmq.error() != EHOSTUNREACH:
                raise_error(zmq.error())
            # libzmq updates its free room at most once a millisecond, so it may seem full after a few small frames.
            self.blocked = was_checked or not self.events() & POLLOUT
            was_checked = True
        if self.blocked or (self.expects_replies and self.events() & POLLIN):
            self.notify(self.check_events)
        return is_sent

    cdef bint try_send(self, Message* message) noexcept:
        cdef size_t source_bytes = PyBytes_GET_SIZE(self.source)
        if source_bytes and zmq.send(self.handle, PyBytes_AS_STRING(self.source), source_bytes, NOBLOCK | SNDMORE) < 0:
            return False
        while zmq.msg_send(message, self.handle, NOBLOCK) < 0:
            if zmq.error() != EINTR:
                return False
        return True

    cdef int events(self) noexcept:
        cdef int events = 0
        cdef size_t size_bytes = sizeof(int)
        while zmq.getsockopt(self.handle, EVENTS, &events, &size_bytes) < 0 and zmq.error() == EINTR:
            pass
        return events

    def unblock(self):
        """Try to send again: the socket has room."""
        self.blocked = False

    def expect_no_replies(self):
        """From now on call ``check_events`` only when the socket is full."""
        self.expects_replies = False

    def detach(self):
        """Stop using the socket, for example because it is about to be closed. Pushes are not taken any more."""
        self.handle = NULL

    def attach(self, size_t handle):
        """Use the socket ``handle`` again after ``detach``."""
        self.handle = <void*>handle


cdef void free_memory(void* frame, void* memory) noexcept nogil:
    """Free the memory of a frame that was sent. libzmq calls this in its I/O thread."""
    free(memory)


def drain_raw(size_t handle, FrameReceiver frame_receiver not None, int frames_max, bytes source not None=b""):
    """Feed the frames that a ROUTER has received to ``frame_receiver``, as one batch; without frames no batch begins.

    The frames of a DEALER have no source of their own, and get ``source``.

    Returns:
        True: the ROUTER has no more frames, and its file descriptor will signal new ones. False: it may have more;
        ``frames_max`` or the frame receiver ended the batch.
    """
    cdef void* socket = <void*>handle
    cdef int count = 0
    cdef bint is_begun = False
    cdef bint must_end = False
    library()
    try:
        while count < frames_max and not must_end:
            if not feed_message(socket, source, frame_receiver, &is_begun, &must_end):
                return True
            count += 1
        return False
    finally:
        if is_begun:
            frame_receiver.end()


cdef int feed_message(void* socket, bytes fixed, FrameReceiver frame_receiver, bint* is_begun,
                      bint* must_end) except -1:
    """Feed one message, [source][frame]; further parts are dropped. Return 0 if there is none."""
    cdef Message source
    cdef Message frame
    cdef size_t fixed_bytes = PyBytes_GET_SIZE(fixed)
    zmq.msg_init(&source)
    if not fixed_bytes and not receive_part(&source, socket):
        zmq.msg_close(&source)
        return 0
    zmq.msg_init(&frame)
    try:
        if (fixed_bytes or zmq.msg_more(&source)) and receive_part(&frame, socket):
            if not is_begun[0]:
                is_begun[0] = True
                frame_receiver.begin()
            must_end[0] = frame_receiver.feed(
                <const char*>PyBytes_AS_STRING(fixed) if fixed_bytes else <const char*>zmq.msg_data(&source),
                fixed_bytes or zmq.msg_size(&source),
                <const char*>zmq.msg_data(&frame), zmq.msg_size(&frame),
            )
        elif fixed_bytes:
            return 0
    finally:
        while zmq.msg_more(&frame) and receive_part(&frame, socket):
            pass
        zmq.msg_close(&source)
        zmq.msg_close(&frame)
    return 1


def receive_raw(size_t handle):
    """Return the next frame of a SUB, without its further parts; None: its file descriptor will signal a new one."""
    cdef void* socket = <void*>handle
    cdef Message frame
    library()
    zmq.msg_init(&frame)
    try:
        if not receive_part(&frame, socket):
            return None
        content = (<const char*>zmq.msg_data(&frame))[:zmq.msg_size(&frame)]
        while zmq.msg_more(&frame) and receive_part(&frame, socket):
            pass
        return content
    finally:
        zmq.msg_close(&frame)


cdef int receive_part(Message* message, void* socket) except -1:
    while zmq.msg_recv(message, socket, NOBLOCK) < 0:
        if zmq.error() == EAGAIN:
            return 0
        if zmq.error() != EINTR:
            raise_error(zmq.error())
    return 1


cdef int raise_error(int code) except -1:
    raise OSError(code, f"libzmq: {zmq.error_text(code).decode('ascii', 'replace')}")


# --- libzmq
cdef Library zmq
cdef bint is_loaded = False


cdef Library* library() except NULL:
    """Return the functions of libzmq."""
    if not is_loaded:
        raise RuntimeError("libzmq's functions are not loaded: call load_library first")
    return &zmq


cdef int look_up(void* opened, void** function, const char* name) except -1:
    function[0] = dlsym(opened, name)
    return function[0] != NULL


def load_library(str path not None):
    """Look up libzmq's functions in the shared library at ``path``, which this OS process has loaded already.

    Returns:
        False: it is not loaded, or lacks a function.
    """
    global is_loaded
    if is_loaded:
        return True
    cdef bytes name = path.encode()
    cdef void* opened = dlopen(name, RTLD_NOW | RTLD_NOLOAD)
    is_loaded = (
        opened != NULL
        and look_up(opened, <void**>&zmq.send, b"zmq_send")
        and look_up(opened, <void**>&zmq.poll, b"zmq_poll")
        and look_up(opened, <void**>&zmq.getsockopt, b"zmq_getsockopt")
        and look_up(opened, <void**>&zmq.error, b"zmq_errno")
        and look_up(opened, <void**>&zmq.error_text, b"zmq_strerror")
        and look_up(opened, <void**>&zmq.msg_init, b"zmq_msg_init")
        and look_up(opened, <void**>&zmq.msg_init_size, b"zmq_msg_init_size")
        and look_up(opened, <void**>&zmq.msg_init_data, b"zmq_msg_init_data")
        and look_up(opened, <void**>&zmq.msg_close, b"zmq_msg_close")
        and look_up(opened, <void**>&zmq.msg_recv, b"zmq_msg_recv")
        and look_up(opened, <void**>&zmq.msg_send, b"zmq_msg_send")
        and look_up(opened, <void**>&zmq.msg_more, b"zmq_msg_more")
        and look_up(opened, <void**>&zmq.msg_data, b"zmq_msg_data")
        and look_up(opened, <void**>&zmq.msg_size, b"zmq_msg_size")
    )
    return is_loaded
