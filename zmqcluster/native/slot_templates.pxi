# Copies of an instance of a Python class with ``__slots__``. Calling the class takes several times as long, because it
# runs ``__init__``. The last copy is used again if nothing refers to it any more, as ``zip`` does with its tuple.

cdef extern from *:
    """
    #include <structmember.h>
    #define zc_slot_offset(slot) (((PyMemberDescrObject *)(slot))->d_member->offset)
    #define zc_slot_at(instance, offset) (*(PyObject **)((char *)(instance) + (offset)))
    #define zc_set_slot(instance, offset, value) Py_XSETREF(zc_slot_at(instance, offset), Py_NewRef(value))
    #define zc_init_slot(instance, offset, value) (zc_slot_at(instance, offset) = Py_NewRef(value))
    static inline PyObject *zc_copy_slots(PyObject *original) {
        PyTypeObject *type = Py_TYPE(original);
        PyObject *copy = type->tp_alloc(type, 0);
        for (Py_ssize_t at = sizeof(PyObject); copy != NULL && at < type->tp_basicsize; at += sizeof(PyObject *))
            zc_slot_at(copy, at) = Py_XNewRef(zc_slot_at(original, at));
        return copy;
    }
    static void zc_free_slots(PyObject *instance) {
        PyTypeObject *type = Py_TYPE(instance), *base = type;
        while (base->tp_dealloc != zc_free_slots)       /* the destructor of a subclass has freed its own parts */
            base = base->tp_base;
        PyObject **slot = (PyObject **)(instance + 1), **end = (PyObject **)((char *)instance + base->tp_basicsize);
        PyObject_GC_UnTrack(instance);
        for (; slot < end; slot++)
            Py_XDECREF(*slot);
        type->tp_free(instance);
        Py_DECREF(type);
    }
    #define zc_use_free_slots(cls) (((PyTypeObject *)(cls))->tp_dealloc = zc_free_slots)
    """
    Py_ssize_t zc_slot_offset(object slot) noexcept
    PyObject* zc_slot_at(object instance, Py_ssize_t offset) noexcept
    void zc_set_slot(object instance, Py_ssize_t offset, object value) noexcept
    void zc_init_slot(object instance, Py_ssize_t offset, object value) noexcept     # the slot is empty
    object zc_copy_slots(object original)
    void zc_use_free_slots(object cls) noexcept


cdef int require_only_slots(cls) except -1:
    slots = [slot for each in cls.__mro__ for slot in vars(each).get("__slots__", ())]
    if (cls.__dictoffset__ or cls.__weakrefoffset__ or not slots
            or cls.__basicsize__ != object.__basicsize__ + len(slots) * sizeof(PyObject*)):
        raise TypeError(f"{cls.__name__} has more than slots")
    return 0


def with_quick_destructor(cls):
    """Decorate a class that has only slots, and no ``__del__``. The general destructor searches for each slot."""
    require_only_slots(cls)
    zc_use_free_slots(cls)
    return cls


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
        require_only_slots(cls)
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
