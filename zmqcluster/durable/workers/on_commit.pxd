"""C types of on_commit.py. OnCommit is no extension type, because programs may copy it or ask for its signature."""

cpdef checked_key(to)
cdef _check_name(str name)
