# Copies of an instance of a Python class with ``__slots__``. Calling the class takes several times as long, because it
# runs ``__init__``. The last copy is used again if nothing refers to it any more, as ``zip`` does with its tuple.

cdef extern from *:
    """
    #include <structmember.h>
    #define zc_slot_offset(slot) (((PyMemberDescrObject *)(slot))->d_member->offset)
    #define zc_slot_at(instance, offset) (*(PyObject **)((char *)(instance) + (offset)))
    #define zc_set_slot(instance, offset, value) Py_XSETREF(zc_slot_at(instance, offset), Py_NewRef(value))
    static inline PyObject *zc_copy_slots(PyObject *original) {
        PyTypeObject *type = Py_TYPE(original);
        PyObject *copy = type->tp_alloc(type, 0);
        for (Py_ssize_t at = sizeof(PyObject); copy != NULL && at < type->tp_basicsize; at += sizeof(PyObject *))
            zc_slot_at(copy, at) = Py_XNewRef(zc_slot_at(original, at));
        return copy;
    }
    """
    Py_ssize_t zc_slot_offset(object slot) noexcept
    PyObject* zc_slot_at(object instance, Py_ssize_t offset) noexcept
    void zc_set_slot(object instance, Py_ssize_t offset, object value) noexcept
    object zc_copy_slots(object original)


cdef Py_ssize_t offset_of_slot(cls, str name) except -1:
    slot = getattr(cls, name)
    if not inspect.ismemberdescriptor(slot):
        raise TypeError(f"{cls.__name__}.{name} is no slot")
    return zc_slot_offset(slot)


cdef inline object slot_at(instance, Py_ssize_t offset):
    if zc_slot_at(instance, offset) == NULL:
        raise AttributeError(f"a slot of this {type(instance).__name__} has no value")
    return <object>zc_slot_at(instance, offset)


@cython.final
cdef class SlotTemplate:
    """Makes objects that are like ``original``, except for the slot ``name``. Nobody must change them."""
    cdef object original
    cdef object last
    cdef Py_ssize_t offset

    def __cinit__(self, original, str name not None):
        cls = type(original)
        slots = [slot for each in cls.__mro__ for slot in vars(each).get("__slots__", ())]
        if (cls.__dictoffset__ or cls.__weakrefoffset__
                or cls.__basicsize__ != object.__basicsize__ + len(slots) * sizeof(PyObject*)):
            raise TypeError(f"{cls.__name__} has more than slots")
        self.original = original
        self.last = zc_copy_slots(original)
        self.offset = offset_of_slot(cls, name)

    cdef inline object copy_with(self, value):
        if FREE_THREADED:                           # handles are made in any thread
            copy = zc_copy_slots(self.original)
            zc_set_slot(copy, self.offset, value)
            return copy
        copy = self.last if Py_REFCNT(<PyObject*>self.last) == 1 else zc_copy_slots(self.original)
        self.last = copy
        zc_set_slot(copy, self.offset, value)
        return copy
