cdef unsigned int forks_count
