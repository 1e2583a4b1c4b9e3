"""The slots of shared memory of which the program has views: their bound, and their copies for a forked child.

A child holds no lock, so the slot would be reused while it reads. It gets private pages at the same addresses:

    before the fork    copy each slot, and let the child inherit its addresses, so that nothing else is mapped there
    in the child       move the copy to these addresses
    in the parent      free the copy

The handlers are those of the C library. After a hook of ``os.register_at_fork``, another thread could make a view.
"""

cdef extern from "<pthread.h>" nogil:
    ctypedef struct pthread_mutex_t:
        pass
    int pthread_mutex_init(pthread_mutex_t* mutex, const void* attributes)
    int pthread_mutex_lock(pthread_mutex_t* mutex)
    int pthread_mutex_unlock(pthread_mutex_t* mutex)
    int pthread_atfork(void (*before)() noexcept, void (*in_parent)() noexcept, void (*in_child)() noexcept)

# Below the bounds on kept slots in shared_memory/sharing.py, which leaves some for the messages of other readers.
cdef enum:
    VIEWED_PER_SEGMENT_MAX = 3
    VIEWED_MAX = 12

cdef struct ViewedSlot:
    char* at                            # of its first page
    size_t size_bytes
    ino_t inode                         # of its segment, which each new session maps at another address
    bint is_shared                      # False for the private pages of a child
    size_t pins_count
    void* copy                          # during a fork
    ViewedSlot* next

cdef ViewedSlot* viewed_slots = NULL
cdef pthread_mutex_t slots_mutex        # no Python code runs while it is held
cdef int forking_pid = 0                # of the parent, during a fork
cdef size_t page_bytes = sysconf("SC_PAGE_SIZE")

if pthread_mutex_init(&slots_mutex, NULL) or pthread_atfork(copy_slots, free_copies, adopt_copies):
    raise MemoryError


@cython.final
@cython.no_gc
cdef class SlotPin:
    """Keeps the bytes of a payload at their address, also in a forked child."""
    cdef LongPayload payload
    cdef ViewedSlot* slot

    def __dealloc__(self):
        if self.slot != NULL:
            lock_slots()
            self.slot.pins_count -= 1
            if self.slot.pins_count == 0:
                remove_slot(self.slot)
            pthread_mutex_unlock(&slots_mutex)


def pin_slot(LongPayload payload not None):
    """Return a SlotPin for a payload in shared memory, or None if too many other slots have one."""
    payload.check_process()
    cdef struct_stat status
    if fstat((<Segment?>payload.segment).fd, &status) < 0:
        PyErr_SetFromErrno(OSError)
    cdef size_t page_offset = <size_t>payload.at % page_bytes
    cdef SlotPin pin = SlotPin.__new__(SlotPin)
    pin.payload = payload
    lock_slots()
    pin.slot = find_or_add_slot(payload.at - page_offset, page_offset + payload.size_bytes, status.st_ino)
    if pin.slot != NULL:
        pin.slot.pins_count += 1
    pthread_mutex_unlock(&slots_mutex)
    return None if pin.slot == NULL else pin


cdef void lock_slots() noexcept:
    cdef int parent_pid = forking_pid                   # read once: a thread without the GIL may be forking
    if parent_pid != 0 and parent_pid != getpid():      # an earlier handler of the fork runs Python, as uvloop's does
        adopt_copies()
    pthread_mutex_lock(&slots_mutex)


cdef ViewedSlot* find_or_add_slot(char* at, size_t size_bytes, ino_t inode) noexcept:
    global viewed_slots
    cdef int shared_count = 0, same_segment_count = 0
    cdef ViewedSlot* slot = viewed_slots
    while slot != NULL:
        if slot.at == at:               # another subscription has the same message
            return slot
        shared_count += slot.is_shared
        same_segment_count += slot.is_shared and slot.inode == inode
        slot = slot.next
    if shared_count >= VIEWED_MAX or same_segment_count >= VIEWED_PER_SEGMENT_MAX:
        return NULL
    slot = <ViewedSlot*>malloc(sizeof(ViewedSlot))
    if slot != NULL:
        slot[0] = ViewedSlot(at, size_bytes, inode, True, 0, MAP_FAILED, viewed_slots)
        viewed_slots = slot
    return slot


cdef void remove_slot(ViewedSlot* slot) noexcept:
    cdef ViewedSlot** link = &viewed_slots
    while link[0] != slot:
        link = &link[0].next
    link[0] = slot.next
    if not slot.is_shared:
        munmap(slot.at, slot.size_bytes)
    free(slot)


# --- the handlers of a fork

cdef void copy_slots() noexcept nogil:
    global forking_pid
    pthread_mutex_lock(&slots_mutex)
    forking_pid = getpid()
    cdef ViewedSlot* slot = viewed_slots
    while slot != NULL:
        if slot.is_shared:
            slot.copy = mmap(NULL, slot.size_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANON, -1, 0)
            if slot.copy != MAP_FAILED:
                madvise(slot.copy, slot.size_bytes, MADV_POPULATE_WRITE)
                memcpy(slot.copy, slot.at, slot.size_bytes)
            madvise(slot.at, slot.size_bytes, MADV_DOFORK)
        slot = slot.next


cdef void free_copies() noexcept nogil:
    global forking_pid
    cdef ViewedSlot* slot = viewed_slots
    while slot != NULL:
        if slot.is_shared:
            madvise(slot.at, slot.size_bytes, MADV_DONTFORK)
            if slot.copy != MAP_FAILED:
                munmap(slot.copy, slot.size_bytes)
        slot = slot.next
    forking_pid = 0
    pthread_mutex_unlock(&slots_mutex)


cdef void adopt_copies() noexcept nogil:
    global forking_pid
    if forking_pid == 0:                # ``lock_slots`` has done it
        return
    cdef ViewedSlot* slot = viewed_slots
    while slot != NULL:
        if slot.is_shared:
            if slot.copy == MAP_FAILED or not move_pages(slot.copy, slot.size_bytes, slot.at):
                # Out of memory, and a handler cannot refuse the fork. A read must fault, and not see another message.
                mprotect(slot.at, slot.size_bytes, PROT_NONE)
            slot.is_shared = False
        slot = slot.next
    forking_pid = 0
    pthread_mutex_unlock(&slots_mutex)
