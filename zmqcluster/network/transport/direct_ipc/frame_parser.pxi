# FrameParser: splits the bytes of a ZMTP stream into frames, without I/O.
#
#    flags | length | frame      flags: u8, 1: more parts of the message follow, 2: the length is a u64, not a u8,
#                                4: a command
#
# A message of a ROUTER or DEALER of ours has one part. Commands and further parts are dropped, as in frame_io.
# Source: RFC 23.

cdef enum:
    MORE = 1
    LONG = 2
    COMMAND = 4
    HEAD_BYTES_MAX = 9
    ROOM_BYTES = 256 * 1024         # of a parser's buffer; more only while a longer frame is received


class FrameError(Exception):
    """The peer sent what is no frame, or one that is too long: the connection has to end."""


cdef inline size_t write_head(char* at, size_t frame_bytes) noexcept:
    """Write the head of a frame; return its length."""
    if frame_bytes < 256:
        at[0] = 0
        at[1] = <char>frame_bytes
        return 2
    at[0] = LONG
    store64(at + 1, frame_bytes)
    return HEAD_BYTES_MAX


cdef class FrameParser:
    """Splits received bytes into frames.

        bytes    [ fed already | a frame | a frame | the start of a frame | room ]
                               begin                                      end    room_bytes
    """
    cdef char* bytes
    cdef size_t begin, end, room_bytes
    cdef uint64_t frame_bytes_max
    cdef bint is_rest               # the next frame is a further part of a message

    def __cinit__(self, uint64_t frame_bytes_max):
        self.frame_bytes_max = frame_bytes_max

    def __dealloc__(self):
        free(self.bytes)

    def parse(self, bytes received not None):
        """Take the next bytes of the stream; return the frames that are complete now.

        Raises:
            FrameError: a frame is malformed, or longer than ``frame_bytes_max``.
        """
        cdef const char* frame = NULL
        cdef size_t frame_bytes = 0, taken_bytes = 0, room_bytes
        frames = []
        while taken_bytes < <size_t>len(received):
            self.make_room()
            room_bytes = min(self.room_bytes - self.end, len(received) - taken_bytes)
            memcpy(self.bytes + self.end, PyBytes_AS_STRING(received) + taken_bytes, room_bytes)
            self.end += room_bytes
            taken_bytes += room_bytes
            while self.next_frame(&frame, &frame_bytes):
                frames.append(PyBytes_FromStringAndSize(frame, frame_bytes))
        return frames

    cdef int make_room(self) except -1:
        """Make room behind ``end``: for the rest of the frame that has begun, and for ROOM_BYTES in all."""
        cdef size_t held_bytes = self.end - self.begin
        cdef size_t needed_bytes = max(self.next_bytes(), <size_t>ROOM_BYTES)
        if self.begin:
            memmove(self.bytes, self.bytes + self.begin, held_bytes)
            self.begin = 0
            self.end = held_bytes
        if needed_bytes > self.room_bytes or (needed_bytes < self.room_bytes and held_bytes == 0):
            buffer = <char*>realloc(self.bytes, needed_bytes)
            if buffer == NULL:
                raise MemoryError
            self.bytes = buffer
            self.room_bytes = needed_bytes
        return 0

    cdef size_t next_bytes(self) except 0:
        """Return the length of the next frame with its head, as far as it is known."""
        cdef const uint8_t* at = <const uint8_t*>self.bytes + self.begin
        cdef size_t held_bytes = self.end - self.begin
        cdef uint64_t frame_bytes
        if held_bytes < 2:
            return 2
        if at[0] > (MORE | LONG | COMMAND):
            raise FrameError(f"a frame with the flags {at[0]:#x}")
        if not at[0] & LONG:
            return 2 + at[1]
        if held_bytes < HEAD_BYTES_MAX:
            return HEAD_BYTES_MAX
        frame_bytes = load64(<const char*>at + 1)
        if frame_bytes > self.frame_bytes_max:
            raise FrameError(f"a frame of {frame_bytes} bytes, and {self.frame_bytes_max} are allowed")
        return HEAD_BYTES_MAX + frame_bytes

    cdef int next_frame(self, const char** frame, size_t* frame_bytes) except -1:
        """Return 1 and the next frame, which is valid until ``make_room``; 0: it is not complete."""
        cdef size_t total_bytes, head_bytes
        cdef uint8_t flags
        cdef bint is_first
        while True:
            total_bytes = self.next_bytes()
            if self.end - self.begin < total_bytes:
                return 0
            flags = <uint8_t>self.bytes[self.begin]
            head_bytes = HEAD_BYTES_MAX if flags & LONG else 2
            frame[0] = self.bytes + self.begin + head_bytes
            frame_bytes[0] = total_bytes - head_bytes
            self.begin += total_bytes
            if flags & COMMAND:
                continue
            is_first = not self.is_rest
            self.is_rest = flags & MORE != 0
            if is_first:
                return 1
