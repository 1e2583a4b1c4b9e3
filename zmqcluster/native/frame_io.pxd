"""C interface of FrameReceiver, FrameSender and libzmq: see frame_io.pyx."""

cdef class Frame:
    cdef char* memory
    cdef char* at
    cdef size_t size_bytes
    cdef unsigned long long after_shared_count  # in a SenderQueue, see connection/flow_control.pxi


cdef class FrameReceiver:
    cdef int begin(self) except -1
    cdef int feed(self, const char* source, size_t source_bytes, const char* data, size_t data_bytes) except -1
    cdef int end(self) except -1


cdef class FrameSender:
    cdef readonly size_t part_bytes_max
    cdef bint keeps_frames  # ``push_frame`` saves a copy
    cdef bint is_compiled  # a push runs no interpreted code, except through ``notify``
    cdef object run_callback  # None, or the function through which ``notify`` calls
    cdef int notify(self, object callback) except -1
    cdef int push(self, const char* data, size_t data_bytes) except -1
    cdef int push_two(self, const char* head, size_t head_bytes, const char* body, size_t body_bytes) except -1
    cdef int push_frame(self, Frame frame) except -1


cdef class CallableFrameReceiver(FrameReceiver):
    cdef object on_feed
    cdef object on_begin
    cdef object on_end


cdef class CallableFrameSender(FrameSender):
    cdef object send


cdef class SocketFrameSender(FrameSender):
    cdef void* handle
    cdef object check_events
    cdef readonly bint blocked
    cdef bint expects_replies
    cdef bytes source
    cdef int events(self) noexcept
    cdef bint try_send(self, Message* message) noexcept
    cdef bint send(self, Message* message) except -1


cdef struct Message:
    char opaque[64]  # zmq_msg_t, of this size in every libzmq 4


cdef struct PollItem:  # zmq_pollitem_t
    void* socket
    int fd
    short events
    short revents


cdef struct Library:
    int (*send)(void*, const void*, size_t, int) noexcept nogil
    int (*poll)(PollItem*, int, long) noexcept nogil
    int (*getsockopt)(void*, int, void*, size_t*) noexcept nogil
    int (*error)() noexcept nogil
    const char* (*error_text)(int) noexcept nogil
    int (*msg_init)(Message*) noexcept nogil
    int (*msg_init_size)(Message*, size_t) noexcept nogil
    int (*msg_init_data)(Message*, void*, size_t, void (*)(void*, void*) noexcept nogil, void*) noexcept nogil
    int (*msg_close)(Message*) noexcept nogil
    int (*msg_recv)(Message*, void*, int) noexcept nogil
    int (*msg_send)(Message*, void*, int) noexcept nogil
    int (*msg_more)(const Message*) noexcept nogil
    void* (*msg_data)(Message*) noexcept nogil
    size_t (*msg_size)(const Message*) noexcept nogil


cdef enum:
    NOBLOCK = 1  # ZMQ_DONTWAIT
    SNDMORE = 2
    POLLIN = 1
    POLLOUT = 2
    EVENTS = 15  # ZMQ_EVENTS


cdef Library* library() except NULL
