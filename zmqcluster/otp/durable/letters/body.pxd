"""C types of body.py."""

cdef tuple DEFAULTS

cpdef plain_body(method, arguments, life)
