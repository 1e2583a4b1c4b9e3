"""C types of arena.py."""

cpdef first_lock_of(offset)
