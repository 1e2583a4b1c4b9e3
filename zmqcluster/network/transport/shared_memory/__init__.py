"""Shared memory for long envelopes between the nodes of one host. native/connection/shared_memory.pxi sends them.

segments.py   creates the anonymous file of this process, and opens that of a peer
arena.py      divides this process's segment into slots, and reuses them
sharing.py    the state of one session, in both directions
"""
