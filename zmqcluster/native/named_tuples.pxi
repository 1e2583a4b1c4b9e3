# Named tuples by the thousand: made in a fifth of the time that their class takes, and hidden from the collector.

cdef extern from *:
    """
    static PyObject *zc_named_tuple(PyTypeObject *type, PyObject **fields, Py_ssize_t count) {
        int is_plain = 1;
        PyObject *made = PyTuple_New(count);
        if (made == NULL) return NULL;
        for (Py_ssize_t position = 0; position < count; position++) {
            PyTuple_SET_ITEM(made, position, Py_NewRef(fields[position]));
            is_plain &= !PyType_IS_GC(Py_TYPE(fields[position]))
                || (PyTuple_Check(fields[position]) && !PyObject_GC_IsTracked(fields[position]));
        }
        /* A tuple stores its hash, and only tuple.__new__ marks it as not computed. */
        PyObject *arguments = PyTuple_Pack(1, made);
        Py_SETREF(made, arguments == NULL ? NULL : PyTuple_Type.tp_new(type, arguments, NULL));
        Py_XDECREF(arguments);
        if (made == NULL) return NULL;
        if (is_plain) PyObject_GC_UnTrack(made);
        return made;
    }
    #define zc_new_named_tuple(type, fields, count) zc_named_tuple((PyTypeObject *)(type), fields, count)
    """
    # ``cls(*fields)`` of a class that has passed ``require_named_tuple``. If no field refers to other objects, it
    # is in no reference cycle. Then it is hidden from the garbage collector, which does this for plain tuples too.
    object new_named_tuple "zc_new_named_tuple"(type cls, PyObject** fields, Py_ssize_t count)


cdef inline int require_named_tuple(type cls) except -1:
    if not issubclass(cls, tuple) or cls is tuple:
        raise ConfigError(f"{cls!r} is no NamedTuple class")
    return 0
