# cython: language_level=3, boundscheck=False, wraparound=False, initializedcheck=False
# cython: cdivision=True
"""ZMTP frames on a socket that the event loop itself reads and writes, without libzmq and its I/O thread.

    StreamFrameSender ──ZMTP frame──> socket ──> FrameParser ──> StreamFrameReader ──> FrameReceiver

The handshake is over when a socket comes here, see ``network/transport/direct_ipc/zmtp_handshake.py``. libzmq may be at
the other end, because the bytes are those of ZMTP 3.
"""
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport EAGAIN, EINTR, errno
from libc.stdint cimport uint8_t, uint64_t
from libc.stdlib cimport free, malloc, realloc
from libc.string cimport memcpy, memmove, memset

from zmqcluster.native.codec cimport load64, store64
from zmqcluster.native.frame_io cimport FrameReceiver, FrameSender
from zmqcluster.support.system.c_library cimport SEND_FLAGS, forbid_sigpipe

cdef extern from "<sys/uio.h>" nogil:
    struct iovec:
        void* iov_base
        size_t iov_len

cdef extern from "<sys/socket.h>" nogil:
    struct msghdr:
        iovec* msg_iov
        size_t msg_iovlen
    ssize_t sendmsg(int, const msghdr*, int)
    ssize_t send(int, const void*, size_t, int)
    ssize_t recv(int, void*, size_t, int)

cdef enum:
    COPIED_BYTES_MAX = 4 * 1024     # to copy a short frame behind its head is faster than a list of pieces


include "frame_parser.pxi"


cdef class StreamFrameSender(FrameSender):
    """Sends frames on a connected socket. It takes none before ``attach``, after ``detach`` and while it is held.

    If the kernel takes a part of a frame, the frame counts as sent: the sender keeps the rest, and sends it first.
    """
    cdef int fd
    cdef readonly bint is_held      # as if the network lost every packet
    cdef readonly bint blocked
    cdef object on_full
    cdef char* rest
    cdef size_t rest_bytes, rest_sent_bytes

    def __cinit__(self):
        self.fd = -1
        self.is_compiled = True

    def __dealloc__(self):
        free(self.rest)

    def hold(self):
        self.is_held = True

    def release(self):
        self.is_held = False

    def attach(self, int fd, on_full):
        """Use the socket ``fd``. When it is full, ``on_full()`` is called; call ``resume`` when it has room."""
        forbid_sigpipe(fd)
        self.fd = fd
        self.on_full = on_full

    def detach(self):
        """Stop using the socket, because it is about to be closed."""
        self.fd = -1
        self.on_full = None

    cdef int push(self, const char* data, size_t data_bytes) except -1:
        return self.push_two(data, data_bytes, NULL, 0)

    cdef int push_two(self, const char* head, size_t head_bytes, const char* body, size_t body_bytes) except -1:
        cdef char short_frame[HEAD_BYTES_MAX + COPIED_BYTES_MAX]
        cdef iovec pieces[3]
        cdef size_t frame_bytes = head_bytes + body_bytes
        cdef size_t begin = write_head(short_frame, frame_bytes)
        cdef ssize_t sent_bytes
        if self.fd < 0 or self.blocked or self.is_held:
            return 0
        pieces[0].iov_base = short_frame
        pieces[0].iov_len = begin
        pieces[1].iov_base = <void*>head
        pieces[1].iov_len = head_bytes
        pieces[2].iov_base = <void*>body
        pieces[2].iov_len = body_bytes
        if frame_bytes <= COPIED_BYTES_MAX:
            memcpy(short_frame + begin, head, head_bytes)
            if body_bytes:
                memcpy(short_frame + begin + head_bytes, body, body_bytes)
            sent_bytes = send(self.fd, short_frame, begin + frame_bytes, SEND_FLAGS)
        else:
            sent_bytes = send_pieces(self.fd, pieces)
        if sent_bytes == <ssize_t>(begin + frame_bytes):
            return 1
        if sent_bytes > 0:
            self.keep_rest(pieces, begin + frame_bytes, sent_bytes)
        self.blocked = True         # or the connection has ended, which the reader will notice
        self.notify(self.on_full)
        return sent_bytes > 0

    cdef int keep_rest(self, const iovec* pieces, size_t total_bytes, size_t sent_bytes) except -1:
        cdef size_t skipped_bytes
        cdef char* at = <char*>malloc(total_bytes - sent_bytes)
        cdef int number
        if at == NULL:
            raise MemoryError
        self.rest = at
        self.rest_bytes = total_bytes - sent_bytes
        self.rest_sent_bytes = 0
        for number in range(3):
            skipped_bytes = min(sent_bytes, pieces[number].iov_len)
            sent_bytes -= skipped_bytes
            if pieces[number].iov_len > skipped_bytes:
                memcpy(at, <char*>pieces[number].iov_base + skipped_bytes, pieces[number].iov_len - skipped_bytes)
                at += pieces[number].iov_len - skipped_bytes
        return 0

    def resume(self):
        """Send the rest of the last frame, because the socket has room. Return whether frames can be pushed again."""
        cdef size_t left_bytes = self.rest_bytes - self.rest_sent_bytes
        if self.fd >= 0 and self.rest != NULL:
            self.rest_sent_bytes += max(send(self.fd, self.rest + self.rest_sent_bytes, left_bytes, SEND_FLAGS), 0)
            if self.rest_sent_bytes == self.rest_bytes:
                free(self.rest)
                self.rest = NULL
        self.blocked = self.rest != NULL
        return not self.blocked


cdef inline ssize_t send_pieces(int fd, iovec* pieces) noexcept:
    cdef msghdr message
    memset(&message, 0, sizeof(message))
    message.msg_iov = pieces
    message.msg_iovlen = 3
    return sendmsg(fd, &message, SEND_FLAGS)


cdef class StreamFrameReader:
    """Reads the frames of a connected socket. ``on_readable`` is for ``loop.add_reader``.

    Args:
        fd: of the socket, which does not block.
        source: names the connection to ``frame_receiver``.
        frame_bytes_max: a longer frame ends the connection.
        on_end: called once with what the peer did wrong; None: it closed the connection, or the connection broke.
        call_soon: calls a function in the next turn of the loop, once if it is told to several times.
    """
    cdef int fd
    cdef readonly bytes source
    cdef FrameReceiver frame_receiver
    cdef FrameParser parser
    cdef object on_end
    cdef object call_soon
    cdef readonly bint is_reading
    cdef bint has_ended

    def __init__(self, int fd, bytes source not None, FrameReceiver frame_receiver not None, uint64_t frame_bytes_max,
                 on_end, call_soon):
        self.fd = fd
        self.source = source
        self.frame_receiver = frame_receiver
        self.parser = FrameParser(frame_bytes_max)
        self.on_end = on_end
        self.call_soon = call_soon

    def detach(self):
        """Stop using the socket, because it is about to be closed. ``on_end`` is not called any more."""
        self.fd = -1

    def on_readable(self):
        """Feed the frames that have arrived."""
        cdef bint has_left = True
        problem = None
        if self.is_reading or self.fd < 0:
            return
        self.is_reading = True
        try:
            has_left = self.read()
        except FrameError as error:
            self.has_ended = True
            problem = str(error)
        finally:  # also if the frame receiver raised: the descriptor does not signal what was received already
            self.is_reading = False
            if has_left and not self.has_ended and self.fd >= 0:
                self.call_soon(self.on_readable)
        if self.has_ended and self.fd >= 0:
            self.on_end(problem)

    cdef bint read(self) except -1:
        """Feed one batch; return whether the frame receiver ended it, so that frames may be left."""
        cdef bint is_begun = False
        cdef bint must_end = False
        try:
            self.feed(&is_begun, &must_end)
            if not must_end and self.fd >= 0 and self.receive():
                self.feed(&is_begun, &must_end)
            return must_end
        finally:
            if is_begun:
                self.frame_receiver.end()

    cdef int feed(self, bint* is_begun, bint* must_end) except -1:
        cdef const char* frame = NULL
        cdef size_t frame_bytes = 0
        while not must_end[0] and self.fd >= 0 and self.parser.next_frame(&frame, &frame_bytes):
            if not is_begun[0]:
                is_begun[0] = True
                self.frame_receiver.begin()
            must_end[0] = self.frame_receiver.feed(
                PyBytes_AS_STRING(self.source), PyBytes_GET_SIZE(self.source), frame, frame_bytes
            )
        return 0

    cdef bint receive(self) except -1:
        """Receive once; return whether something came. The selector signals what is left."""
        cdef ssize_t received_bytes
        self.parser.make_room()
        received_bytes = recv(self.fd, self.parser.bytes + self.parser.end, self.parser.room_bytes - self.parser.end, 0)
        if received_bytes > 0:
            self.parser.end += received_bytes
        elif received_bytes == 0 or (errno != EAGAIN and errno != EINTR):
            self.has_ended = True
        return received_bytes > 0
