# cython: language_level=3, annotation_typing=False
"""Fast paths for merging many names of another node: a node that joins may receive 100,000.

Compiled: as plain Python, ``names.join_100k_ms`` takes 28 % longer.
"""

from __future__ import annotations

from zmqcluster.ids import Pid
from zmqcluster.native.notes import Undecoded
from zmqcluster.network.protocol.replication.entries import ENTRY_FIELDS, KEY, TIME, Change, Entry
from zmqcluster.network.protocol.replication.keys import Key

__all__ = ["are_plain", "show_unshared"]


def are_plain(changes: list[Change]) -> bool:
    """Whether all keys are str and all fields have the right types. A bytes key must be decoded to be checked."""
    for change in changes:
        if type(change) is not tuple or not change or type(change[KEY]) is not str:
            return False
        if len(change) == ENTRY_FIELDS:
            _, pid, value, time, rank = change
            if type(pid) is not Pid or type(time) is not int or type(rank) is not int or type(value) is Undecoded:
                return False
        elif len(change) != 1:
            return False
    return True


def show_unshared(
    view: dict[Key, Entry], entries: dict[Key, Entry], others: list[dict[Key, Entry]], changes: list[Change]
) -> tuple[list[Change], int]:
    """Apply to ``view`` those ``changes`` of ``entries`` that concern no other stream: new keys and dropped keys.

    Args:
        others: the entries of each other stream, by key.

    Returns:
        The remaining changes, and the latest time of the entries that were put.
    """
    shared: list[Change] = []
    latest = 0
    for change in changes:
        key = change[KEY]
        entry = entries.get(key)
        if entry is None:
            for other in others:
                if key in other:
                    shared.append(change)
                    break
            else:
                view.pop(key, None)
        elif key in view:
            shared.append(change)
        else:
            view[key] = entry
            latest = max(latest, entry[TIME])
    return shared, latest
