"""C types of feature.py."""


cdef class Feature:
    pass
