# An estimate of the memory that a message holds. Its cost is bounded: of a large container only some items are read.
#
# Local messages are not copied, so one object may wait in many mailboxes, or many times in one. Each reference is
# charged its share: the size divided by the reference count. The shares of all references add up to the size.
#
# Without the GIL another thread may change a message meanwhile, so the parts of what can change are copied first.

from cpython.buffer cimport PyBUF_INDIRECT, PyBuffer_Release, PyObject_CheckBuffer, PyObject_GetBuffer
from cpython.dict cimport PyDict_Next

cdef extern from *:
    """
    #define zc_basic_bytes(object) (Py_TYPE(object)->tp_basicsize)
    #define zc_text_bytes(text) (PyUnicode_GET_LENGTH(text) * PyUnicode_KIND(text))
    #define zc_is_code(object) (PyType_Check(object) || PyModule_Check(object) || PyFunction_Check(object))
    #define zc_visit_referents(object, visit, arg) (Py_TYPE(object)->tp_traverse((object), (visit), (arg)))
    #define zc_is_instance(object, cls) PyObject_TypeCheck((object), (PyTypeObject*)(cls))
    #define zc_read_descriptor(descriptor, object) (Py_TYPE(descriptor)->tp_descr_get((descriptor), (object), NULL))
    #ifdef Py_GIL_DISABLED
    #define zc_collector_bytes 0
    #else
    #define zc_collector_bytes 16
    #endif
    """
    const int zc_collector_bytes    # in front of a container; without the GIL they are part of its basic size
    object PyObject_GenericGetDict(object value, void* context)
    Py_ssize_t zc_basic_bytes(object value)
    Py_ssize_t zc_text_bytes(object text)
    bint zc_is_instance(object value, object cls)
    object zc_read_descriptor(object descriptor, object value)
    bint zc_is_code(object value)
    int zc_visit_referents(object value, int (*visit)(PyObject*, void*) noexcept, void* arg)

cdef enum:
    ITEMS_READ_MAX = 32             # of one container
    OBJECTS_READ_MAX = 256          # of one message
    DEPTH_READ_MAX = 8
    SHARES_MAX = 1 << 28            # an object with more references is immortal
    ARRAY_BYTES = 48                # what the allocator adds to the items and the shape of an array
    MEMORYVIEW_BYTES = 168          # its shape, and its managed buffer
    SENDER_REFERENCES = 4           # that variables and arguments may hold while a message is sent
    AS_COPY = -1                    # nothing is shared
    AS_OWNED = -2                   # what is shared costs nothing
    SLOT_BYTES = 16                 # in the ring, which is up to half empty

cdef object DICT_ITEMS = vars(dict)["items"]
cdef dict NDARRAY = {}              # the class and its descriptors, once the program has imported numpy

cdef struct Estimate:
    Py_ssize_t passing_references   # not counted, because they will be gone soon; or AS_COPY, AS_OWNED
    int64_t owner_bytes_max         # see view_bytes
    int objects_left
    int depth

cdef struct Referents:
    Estimate* estimate
    double size_bytes
    int count


def message_bytes(message):
    """An estimate of the memory of ``message``, as if it shared nothing with other values."""
    return estimate_bytes(<PyObject*>message, AS_COPY)


cdef int64_t estimate_bytes(PyObject* message, Py_ssize_t passing_references, int64_t owner_bytes_max=0) noexcept:
    cdef Estimate estimate = Estimate(passing_references=passing_references, owner_bytes_max=owner_bytes_max,
                                      objects_left=OBJECTS_READ_MAX, depth=0)
    if type(<object>message) is Call:               # its caller refers to it, too
        return SLOT_BYTES + zc_basic_bytes(<object>message) + <int64_t>(
            share_of(<PyObject*>(<Call>message).request, &estimate)
            + share_of(<PyObject*>(<Call>message).keywords, &estimate))
    return SLOT_BYTES + <int64_t>share_of(message, &estimate)


cdef inline double share_of(PyObject* value, Estimate* estimate) noexcept:
    return share_among(value, Py_REFCNT(value), estimate)


cdef inline double share_among(PyObject* value, Py_ssize_t references, Estimate* estimate) noexcept:
    cdef Py_ssize_t shares = 1
    cdef double size_bytes
    if estimate.passing_references >= 0:
        shares = max(1, references - estimate.passing_references)
    elif estimate.passing_references == AS_OWNED and references > 1:
        return 0
    if value == Py_None or shares > SHARES_MAX or estimate.depth == DEPTH_READ_MAX:
        return 0
    estimate.objects_left -= 1
    size_bytes = zc_basic_bytes(<object>value) + 8
    if isinstance(<object>value, str):
        size_bytes += zc_text_bytes(<object>value)
    elif type(<object>value) is not int and type(<object>value) is not float and type(<object>value) is not Pid:
        estimate.depth += 1
        size_bytes += content_bytes(<object>value, estimate)
        estimate.depth -= 1
    return size_bytes if shares == 1 else size_bytes / shares


cdef double content_bytes(object value, Estimate* estimate) noexcept:
    if type(value) is bytes:
        return len(<bytes>value)
    if FREE_THREADED and isinstance(value, (list, dict)):
        return copied_bytes(value, estimate)
    if isinstance(value, (tuple, list)):
        return zc_collector_bytes + sequence_bytes(value, estimate)
    if isinstance(value, dict):
        return zc_collector_bytes + dict_bytes(value, estimate)
    if isinstance(value, Cast):
        return (share_of(<PyObject*>(<Cast>value).request, estimate)
                + share_of(<PyObject*>(<Cast>value).keywords, estimate))
    if PyObject_CheckBuffer(value):
        return buffer_bytes(value, estimate)
    if not PyObject_IS_GC(<PyObject*>value) or zc_is_code(value) or isinstance(value, (Runnable, Scheduler)):
        return 0
    return 16 + zc_collector_bytes + (copied_bytes(value, estimate) if FREE_THREADED
                                      else referents_bytes(value, estimate))


cdef double copied_bytes(object value, Estimate* estimate) noexcept:
    """As sequence_bytes, dict_bytes and referents_bytes, from a list of some parts."""
    cdef Py_ssize_t length, count = 0, fixed_bytes = 0
    cdef list parts
    cdef PyObject* part
    cdef double size_bytes = 0
    try:
        if isinstance(value, list):
            length = list.__len__(value)
            parts = list.__getitem__(value, slice(None, None, 1 + length // (ITEMS_READ_MAX + 1)))
            fixed_bytes = 8 * length
        elif isinstance(value, dict):
            length = 2 * dict.__len__(value)
            parts = list(itertools.chain.from_iterable(itertools.islice(iter(DICT_ITEMS(value)), ITEMS_READ_MAX)))
            fixed_bytes = max(120, 16 * length)
        elif type(value) is set or type(value) is frozenset or type(value) is collections.deque:
            length, parts = len(value), list(itertools.islice(value, ITEMS_READ_MAX))
            fixed_bytes = 32 * length
        else:
            parts = attributes_of(value)
            length = len(parts)
    except RuntimeError:                            # it has changed its size
        return 0
    while count < len(parts) and estimate.objects_left > 0:
        part = PySequence_Fast_ITEMS(parts)[count]
        if not zc_is_code(<object>part):
            size_bytes += share_among(part, Py_REFCNT(part) - 1, estimate)
        count += 1
    return fixed_bytes + length * size_bytes / max(1, count)


cdef list attributes_of(object value):
    """The values of the slots of an object, and its ``__dict__``. No code of its class runs."""
    cdef list parts = []
    for cls in type(value).__mro__:
        for slot in vars(cls).copy().values() if "__slots__" in vars(cls) else ():
            try:
                if type(slot) is MemberDescriptorType:
                    parts.append(slot.__get__(value))
            except AttributeError:                  # it has no value
                pass
    if type(value).__dictoffset__:
        parts.append(PyObject_GenericGetDict(value, NULL))
    return parts


cdef double sequence_bytes(object sequence, Estimate* estimate) noexcept:
    cdef Py_ssize_t length = PyList_GET_SIZE(sequence) if isinstance(sequence, list) else PyTuple_GET_SIZE(sequence)
    cdef Py_ssize_t wanted = min(length, <Py_ssize_t>ITEMS_READ_MAX), count = 0
    cdef double size_bytes = 0
    while count < wanted and estimate.objects_left > 0:
        size_bytes += share_of(PySequence_Fast_ITEMS(sequence)[count * length // wanted], estimate)
        count += 1
    return length * (8 + size_bytes / max(1, count))


cdef double dict_bytes(object items, Estimate* estimate) noexcept:
    cdef Py_ssize_t length = len(<dict>items), position = 0, count = 0
    cdef PyObject* key
    cdef PyObject* value
    cdef double size_bytes = 0
    while count < ITEMS_READ_MAX and estimate.objects_left > 0 and PyDict_Next(items, &position, &key, &value):
        size_bytes += share_of(key, estimate) + share_of(value, estimate)
        count += 1
    return max(120, 32 * length) + length * size_bytes / max(1, count)


cdef double buffer_bytes(object value, Estimate* estimate) noexcept:
    """Of a bytearray, an array and the like."""
    cdef Py_buffer view
    try:
        if type(value) is memoryview:
            return memoryview_bytes(value, estimate)
        if is_ndarray(value):
            return array_bytes(value, estimate)
        PyObject_GetBuffer(value, &view, PyBUF_INDIRECT)    # without the format: numpy has none for datetime64
    except Exception:                               # such as a released memoryview
        return 0
    cdef double size_bytes = view.len
    PyBuffer_Release(&view)
    return size_bytes


cdef bint is_ndarray(object value) except -1:
    if not NDARRAY:
        ndarray = getattr(sys.modules.get("numpy"), "ndarray", None)
        if not isinstance(ndarray, type):
            return False
        NDARRAY.update({"class": ndarray, "nbytes": ndarray.nbytes, "ndim": ndarray.ndim, "base": ndarray.base})
    return zc_is_instance(value, NDARRAY["class"])


cdef double array_bytes(object array, Estimate* estimate) except -1:
    """No code of a subclass runs."""
    cdef double size_bytes = zc_read_descriptor(NDARRAY["nbytes"], array)
    cdef int dimensions = zc_read_descriptor(NDARRAY["ndim"], array)
    owner = zc_read_descriptor(NDARRAY["base"], array)
    if owner is not None:
        size_bytes = view_bytes(size_bytes, owner, Py_REFCNT(<PyObject*>owner) - 1, estimate)
    return ARRAY_BYTES + 16 * dimensions + size_bytes


cdef double memoryview_bytes(object view, Estimate* estimate) except -1:
    cdef Py_ssize_t slices = 1                      # they share a managed buffer, which refers to the owner once
    owner = view.obj
    zc_visit_referents(view, read_references, &slices)
    return MEMORYVIEW_BYTES + view_bytes(view.nbytes, owner, Py_REFCNT(<PyObject*>owner) - 2 + slices, estimate)


cdef int read_references(PyObject* value, void* result) noexcept:
    (<Py_ssize_t*>result)[0] = Py_REFCNT(value)
    return 1


cdef double view_bytes(double shown_bytes, object owner, Py_ssize_t references, Estimate* estimate) noexcept:
    """A view keeps all memory of its owner alive, as a crop does with its picture.

    An owner with other references may be a table that the program keeps anyway, and sends row by row. All its views
    together are therefore charged at most ``owner_bytes_max`` for it.
    """
    cdef double owner_bytes = share_among(<PyObject*>owner, 1, estimate)
    if references > 1:
        owner_bytes = min(owner_bytes, <double>estimate.owner_bytes_max) / (references - 1)   # one is the sender's
    return max(shown_bytes, owner_bytes)


cdef double referents_bytes(object value, Estimate* estimate) noexcept:
    """Of any other object: what it shows to the garbage collector."""
    cdef Referents referents = Referents(estimate=estimate, size_bytes=0, count=0)
    zc_visit_referents(value, add_referent, &referents)
    if type(value) is set or type(value) is frozenset or type(value) is collections.deque:
        return len(value) * (32 + referents.size_bytes / max(1, referents.count))
    return referents.size_bytes


cdef int add_referent(PyObject* value, void* arg) noexcept:
    cdef Referents* referents = <Referents*>arg
    if not zc_is_code(<object>value):
        referents.size_bytes += share_of(value, referents.estimate)
        referents.count += 1
    return referents.count == ITEMS_READ_MAX or referents.estimate.objects_left <= 0
