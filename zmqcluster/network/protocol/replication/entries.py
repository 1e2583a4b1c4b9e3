"""Entries of a replicated map, and changes to them.

    (key, pid, value, time, rank)     an entry, and the change that puts it
    (key,)                            the change that drops it

Entries are plain tuples, because the garbage collector stops tracking a tuple that refers only to strings, numbers and
pids. With 100,000 NamedTuples each full collection would take 40 ms longer.
"""

from typing import Any, Final

from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key

Entry = tuple[Key, Pid, Any, int, int]
Change = tuple[Any, ...]

KEY: Final = 0
PID: Final = 1  # the process that holds the key
VALUE: Final = 2
TIME: Final = 3  # the time of the write, unique within a stream
RANK: Final = 4  # 0 except for the names of children of a cluster supervisor, see ``unique_names``
ENTRY_FIELDS: Final = 5
