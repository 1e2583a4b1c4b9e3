"""The rules of a limit that need no I/O."""
