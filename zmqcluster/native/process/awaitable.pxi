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
    #if PY_VERSION_HEX >= 0x030C0000
            PyErr_SetRaisedException(stop);
    #else
            Py_INCREF(PyExc_StopIteration);
            PyErr_Restore(PyExc_StopIteration, stop, NULL);
    #endif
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
    /* Return the exception that is set, and clear it. */
    static PyObject *zc_take_exception(void) {
    #if PY_VERSION_HEX >= 0x030C0000
        return PyErr_GetRaisedException();
    #else
        PyObject *type, *value, *trace;
        PyErr_Fetch(&type, &value, &trace);
        PyErr_NormalizeException(&type, &value, &trace);
        if (trace != NULL) PyException_SetTraceback(value, trace);
        Py_XDECREF(type);
        Py_XDECREF(trace);
        return value;
    #endif
    }
    /* ``await`` calls am_send, which needs no StopIteration, but Python 3.12 to 3.14 call tp_iternext all the same. */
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
    PyObject* zc_take_exception() noexcept
    void zc_set_resume(PyTypeObject*, sendfunc)
