"""Repair of the repeating alarms that release 0.1.0 has stalled. It is the last step of a store's migration.

That release keeps the schedule, but removes the alarm when it has rung, so the store never lists the worker as due. The
repair makes it due, and the worker resumes its schedule when it starts. Release 0.2 left a marker for each kind with
repeating alarms. The marker also records a finished search, so one that was killed is repeated by the next node.
"""

from __future__ import annotations

from zmqcluster.core import encode
from zmqcluster.core import self as current_pid
from zmqcluster.errors import DecodeError
from zmqcluster.otp.durable.alarm_tables import ALARMS, REPEATS, stalled_repeats
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.state_entries import entry_of
from zmqcluster.stores.store import Change, Key

__all__ = ["repair_stalled_alarms"]

MARKER = "zc.repeats"  # the kind of the markers, whose names are kinds of servers
SEARCHED = encode({"searched": True})
AT_ONCE_MS = 1


async def repair_stalled_alarms(writer: Committer, *, is_final: bool) -> None:
    """``is_final``: release 0.1.0 is locked out, so no later search is needed."""
    store, me = writer.store, f"repair {current_pid()!r} {current_pid().incarnation}"
    for kind, marker in [each async for each in store.states(MARKER) if each[1].state != SEARCHED]:
        async for name, saved in store.states(kind):
            if _is_stalled(saved.state):  # the change is refused if the worker has started meanwhile
                await writer.submit(Change(Key(kind, name), me, *saved, AT_ONCE_MS))
        if is_final:
            await writer.submit(Change(Key(MARKER, kind), me, marker.revision, marker.version, SEARCHED))


def _is_stalled(state: bytes | None) -> bool:
    try:
        return bool(stalled_repeats({table: entry_of(state, table) or {} for table in (REPEATS, ALARMS)}))
    except DecodeError:
        return False  # its worker cannot start either
