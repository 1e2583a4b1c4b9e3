"""C types of values.py."""
cimport cython


cpdef encode_value(value)


@cython.final
cdef class Decoder:
    cdef bint _is_typed, _has_decimal, _expects_unknown
    cdef object _convert, _cls
    cdef frozenset _exact
    cdef list _checks

    cpdef decode(self, payload)

    @cython.locals(check=tuple, exact=frozenset)
    cdef bint _fits_as_it_is(self, value) except -1
