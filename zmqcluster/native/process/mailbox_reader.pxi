# Reading the mailbox of a process from a plain asyncio task, for cluster/pubsub/handle.py.
#
# The process takes no message. It only awaits ``Arrival``, to wake the task. So the messages stay where the bounds of
# mailboxes apply to them, and reading one costs no iteration of the event loop.

cdef uint64_t READING_NS_MAX = constants.TURNS_MAX * constants.LONG_TURN_NS_MAX     # as long as a process may run
cdef uint32_t READS_MAX = 32_768        # the same on a virtual clock, which stands still


@cython.final
cdef class MailboxReader:
    """Takes the messages of a process of this node that does not receive them itself. It has none until ``open``."""
    cdef Process process
    cdef uint32_t reads_left
    cdef uint64_t yield_at_ns

    def open(self, Pid pid not None):
        """Begin to read the mailbox of ``pid``, and discard what it holds now."""
        self.process = require_scheduler("listen()").find_pid(pid)
        self.take_all()
        self.renew()

    def close(self):
        self.process = None

    @property
    def has_messages(self):
        return self.process is not None and self.process.mailbox.used > 0

    def take(self, default):
        """Remove and return the first message. Return ``default`` without one, or if other tasks need their turn."""
        cdef Process process = self.process
        if process is None:
            return default
        if FREE_THREADED and is_other_thread(process.scheduler):
            raise wrong_thread("listen()")
        if not process.mailbox.used or not self.reads_left or clock_ns(process.scheduler) > self.yield_at_ns:
            return default
        self.reads_left -= 1
        return as_taken(steal(ring_pop(&process.mailbox)))

    def take_all(self):
        """Remove and return all messages."""
        cdef list messages = []
        while self.process is not None and self.process.mailbox.used:
            messages.append(as_taken(steal(ring_pop(&self.process.mailbox))))
        return messages

    def renew(self):
        """Call this after other tasks have had their turn."""
        if self.process is not None:
            self.reads_left = READS_MAX
            self.yield_at_ns = clock_ns(self.process.scheduler) + READING_NS_MAX


@cython.final
cdef class Arrival:
    """``await Arrival()`` in a process waits until another message has arrived, and leaves it in the mailbox."""
    cdef bint has_waited

    def __await__(self):
        return self

    def __iter__(self):
        return self


cdef PySendResult resume_arrival(PyObject* arrival, PyObject* sent, PyObject** result) except PYGEN_ERROR:
    cdef Process running = running_process()
    if running is None:
        raise NotInProcess("Arrival()")
    if (<Arrival>arrival).has_waited:
        Py_INCREF(None)
        result[0] = Py_None
        return PYGEN_RETURN
    (<Arrival>arrival).has_waited = True
    running.waiting = 1
    return wait_for_mailbox(running, result)


zc_set_resume(<PyTypeObject*>Arrival, resume_arrival)
