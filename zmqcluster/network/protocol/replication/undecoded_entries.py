"""Undecoded entries: those of another node whose key or value this node cannot decode, such as a new enum member.

A copy holds such an entry with an ``Undecoded`` as its value, so that its sequence and checksum stay right. Views leave
it out. It is tried again with each digest interval, because the program may import its class later.
"""

from collections.abc import Callable
from itertools import islice
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.errors import DecodeError
from zmqcluster.native.notes import Undecoded
from zmqcluster.network.protocol.backlog import STEP_ITEMS_MAX
from zmqcluster.network.protocol.replication.checksummed_entries import ChecksummedEntries
from zmqcluster.network.protocol.replication.entries import VALUE, Change, Entry
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.support.frozen import frozen

FAILURES_MAX = 5  # per copy and retry: the search for an unknown class is slow

Parse = Callable[[Key], object]


@frozen
class EntryUndecoded:
    """Event: ``peer`` has sent an entry that this node cannot decode."""

    peer: str
    problem: str


def is_visible(change: Change) -> bool:
    """Whether ``change`` puts an entry that belongs in a view."""
    return len(change) > 1 and type(change[VALUE]) is not Undecoded


def decode_problem(key: Key, value: Any, parse: Parse) -> str | None:
    """Return why the key or the value of an entry that has just arrived cannot be decoded; None if both can."""
    try:
        parse(key)
    except DecodeError as error:
        return f"{error.problem}, in its key"
    if type(value) is Undecoded and value.error is not None:
        return value.error.problem
    return None


def as_undecoded(entry: Entry) -> Entry:
    """Return ``entry`` as a copy holds it. It has no exception: the garbage collector does not see entries."""
    key, pid, value, time, rank = entry
    return key, pid, Undecoded(encode(value)), time, rank


def decode_again(entries: ChecksummedEntries, parse: Parse) -> list[Change]:
    """Try some of the undecoded ``entries``, each in its turn. Replace and return those that can be decoded now."""
    decoded: list[Change] = []
    failures_count = 0
    for key in list(islice(entries.undecoded, STEP_ITEMS_MAX)):
        _, pid, value, time, rank = entries.by_key[key]
        try:
            parse(key)
            decoded.append((key, pid, decode(value.content), time, rank))
        except (TypeError, ValueError):  # DecodeError is a ValueError
            entries.undecoded[key] = entries.undecoded.pop(key)  # to the end
            failures_count += 1
            if failures_count == FAILURES_MAX:
                break
    entries.apply(decoded)
    return decoded
