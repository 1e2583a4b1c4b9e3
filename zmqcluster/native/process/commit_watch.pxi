# Notices the commits of other programs to a SQLite store, without a system call.
#
# Each commit writes its number and its checksum into the header of the WAL index, the file ``-shm``, before it returns.
# While both are those that the watch knows, nobody has committed. A checkpoint changes neither.
# Source: https://sqlite.org/walformat.html#the_wal_index_header
#
# A commit is no *news* if it cannot make a server of the node stale. The store puts such a commit between
# ``begin_commit`` and ``end_commit``, and holds the lock of the writers meanwhile: see stores/sqlite/file.py.

cdef enum:                              # positions in the header, which consists of 32-bit numbers
    COMMIT_NUMBER_AT = 2                # iChange
    COMMIT_CHECKSUM_AT = 6              # aFrameCksum, which is needed because a recovery resets the number


cdef struct CommitId:
    uint32_t number
    uint64_t checksum


@cython.final
cdef class CommitWatch:
    """The store's threads call its methods, and the node's loop calls ``take_news``."""
    cdef object mapping                 # only the watch refers to it, so nobody else can unmap it
    cdef volatile uint32_t* header      # NULL while it is detached
    cdef object has_same_files
    cdef CommitId known
    cdef bint is_committing             # the commit after ``known`` is no news
    cdef bint has_news

    def attach(self, mapping, has_same_files):
        """Watch the header at the start of ``mapping``, while ``has_same_files()`` says that it is the store's."""
        cdef Py_buffer view
        self.detach()
        PyObject_GetBuffer(mapping, &view, 0)
        with cython.critical_section(self):
            self.mapping, self.has_same_files = mapping, has_same_files
            self.header = <volatile uint32_t*>view.buf
            self.known = self.last_commit()
            self.has_news = True
        PyBuffer_Release(&view)

    def detach(self):
        """Unmap the header. Until the next ``attach``, there is always news."""
        with cython.critical_section(self):
            self.header = NULL
            self.is_committing = False
            self.mapping = None

    def begin_commit(self):
        """A transaction has begun whose commit is no news."""
        with cython.critical_section(self):
            if self.header != NULL:
                self.look()
                self.is_committing = True

    def end_commit(self):
        """That transaction has been committed or rolled back."""
        cdef CommitId found
        with cython.critical_section(self):
            if self.is_committing:
                found = self.last_commit()
                self.has_news |= not self.is_expected(found)
                self.known, self.is_committing = found, False

    cpdef bint take_news(self) except -1:
        """Return whether there may have been news since the last call."""
        cdef bint has_news = True
        with cython.critical_section(self):
            if self.header != NULL:
                self.look()
                has_news, self.has_news = self.has_news, False
        return has_news

    cdef inline void look(self) noexcept:
        cdef CommitId found = self.last_commit()
        if not self.is_expected(found):
            self.known, self.is_committing, self.has_news = found, False, True

    cdef inline bint is_expected(self, CommitId found) noexcept:
        if self.is_committing:
            return <uint32_t>(found.number - self.known.number) <= 1
        return found.number == self.known.number and found.checksum == self.known.checksum

    cdef inline CommitId last_commit(self) noexcept:
        cdef CommitId found
        found.number = self.header[COMMIT_NUMBER_AT]
        found.checksum = <uint64_t>self.header[COMMIT_CHECKSUM_AT] << 32 | self.header[COMMIT_CHECKSUM_AT + 1]
        return found
