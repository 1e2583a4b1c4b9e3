# Awaitable objects written in C. ``await`` calls their slot am_send, for which Cython has no method. The function there
# returns PYGEN_RETURN and the result, or PYGEN_NEXT and the object to wait for, so a received message needs no
# StopIteration.

cdef extern from *:
    """
    /* A new StopIteration per received message would cost 80 ns. One instance is reused while nothing refers to it. */
    static PyObject *zc_stop = NULL;
    static void zc_raise_stop(PyObject *value) {             /* steals value */
        PyObject *stop = zc_stop;
        if (stop == NULL && !ZC_FREE_THREADED) stop = zc_stop = PyObject_CallNoArgs(PyExc_StopIteration);
        if (stop != NULL && Py_REFCNT(stop) == 1) {
            PyObject *old = ((PyStopIterationObject *)stop)->value;
            ((PyStopIterationObject *)stop)->value = value;
            Py_XDECREF(old);
            Py_INCREF(stop);
            PyErr_SetRaisedException(stop);
            return;
        }
        stop = PyObject_CallOneArg(PyExc_StopIteration, value);
        Py_DECREF(value);
        if (stop) { PyErr_SetObject(PyExc_StopIteration, stop); Py_DECREF(stop); }
    }
    /* The reused instance must not keep the last message alive. */
    static void zc_clear_stop(void) {
        if (zc_stop != NULL && Py_REFCNT(zc_stop) == 1) {
            PyObject *old = ((PyStopIterationObject *)zc_stop)->value;
            if (old != NULL && old != Py_None) {
                Py_INCREF(Py_None);
                ((PyStopIterationObject *)zc_stop)->value = Py_None;
                Py_DECREF(old);
            }
        }
    }
    /* tp_iternext, for callers that do not use am_send. */
    static PyObject *zc_next(PyObject *awaited) {
        PyObject *result = NULL;
        if (Py_TYPE(awaited)->tp_as_async->am_send(awaited, Py_None, &result) != PYGEN_RETURN) return result;
        zc_raise_stop(result);
        return NULL;
    }
    static void zc_set_resume(PyTypeObject *type, sendfunc resume) {
        type->tp_as_async->am_send = resume;
        type->tp_iternext = zc_next;
    }
    """
    ctypedef PySendResult (*sendfunc)(PyObject*, PyObject*, PyObject**) except PYGEN_ERROR
    void zc_clear_stop() noexcept
    PyObject* PyErr_GetRaisedException() noexcept
    void zc_set_resume(PyTypeObject*, sendfunc)
