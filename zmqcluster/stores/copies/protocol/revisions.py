"""Revision of a row: one number by which all nodes agree which of two rows of a server is newer.

    revision  =  term | history (62 bits) | time of the change, by a hybrid clock (62 bits)

The term is that of the writer's node, or that of the previous change if it is greater: see ``copy_quorum.py``. A change
on the majority side of a partition therefore wins. A node of a release without terms keeps the previous change's term.

A history begins when a process first loads a server that has no saved state. The earlier that was, the greater is the
number of the history, so a node that starts a server from its defaults before it has met the other nodes does not
overwrite their rows. Within a history the later change wins.
"""

from zmqcluster.network.protocol.replication.hybrid_clock import TIME_BITS, TIME_MAX

TIME_MASK = TIME_MAX - 1
HISTORY_MASK = ~TIME_MASK  # term and history
TERM_SHIFT = 2 * TIME_BITS


def begin_history(time: int) -> int:
    """Return the revision that a process loads at ``time`` if nothing was saved."""
    return (TIME_MAX - time) << TIME_BITS


def time_of(revision: int) -> int:
    """Return the time of the change, or 0 if nothing was saved."""
    return revision & TIME_MASK


def term_of(revision: int) -> int:
    """Return the term of the change."""
    return revision >> TERM_SHIFT


def has_seen(loaded: int, revision: int) -> bool:
    """Whether a process that has loaded ``loaded`` knows the change ``revision``, or a later one."""
    return loaded >= revision and time_of(loaded) > 0
