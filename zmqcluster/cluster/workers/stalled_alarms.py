"""StalledAlarms: finds sleeping workers whose repeating alarm a node of an older release has left without a next time.

Such a node keeps the schedule, but removes the alarm when it has rung, so the store never lists the worker as due. The
worker repairs that when it starts on a newer node. To find it, all states of its kind are read: after a start of the
node, and after an older member has left. One node does it, and only for a kind that has had a repeating alarm.
No such node opens an upgraded store, so a search there that finds nothing is noted, and later starts need none.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from zmqcluster.core import self as current_pid
from zmqcluster.errors import DecodeError, LinkBusy
from zmqcluster.otp.durable.alarm_tables import REPEATS, stalled_repeats
from zmqcluster.otp.durable.state_format import decode_entries
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.otp.durable.store_notes import REPEATS_NOTE, read_note, write_note
from zmqcluster.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import register, send
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Key

__all__ = ["StalledAlarms"]

READ_MAX = 10_000  # states read per step; due alarms wait meanwhile
SEARCHED = "searched"  # entry of the note
HELLO, WELCOME = "hello", "welcome"  # exchanged by the alarm clocks of two nodes; older releases do not answer


class StalledAlarms:
    """The search of one node. It is made and used by the process of the alarm clock, which it registers."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._name = f"zmqcluster.alarms:{kind}"
        self._after: str | None = ""  # the last name that was read; None: no search is needed
        self._has_lost_older = False  # an older member has left; it may have had the store open before the upgrade
        self._is_final = False  # the search has begun in an upgraded store, and has found nothing so far
        self._newer: set[str] = set()  # the peers that have answered
        self._members: set[str] = set()  # of the supervisor, at the last step
        self._were_members: set[str] = set()  # in their present session: a member leaves before its node is down
        register(self._name)
        node().monitor_nodes(current_pid())
        for peer in node().nodes():
            self._tell(peer, HELLO)

    @property
    def is_busy(self) -> bool:
        """Whether a search has begun, and has steps left."""
        return bool(self._after) and self._is_my_turn()

    def on_message(self, message: Any) -> bool:
        """Learn which peers are of an older release. Return whether the message is about that."""
        match message:
            case NodeUp(peer):
                self._tell(peer, HELLO)
            case NodeDown(peer):
                if peer in self._were_members and peer not in self._newer:
                    self._after, self._has_lost_older = "", True
                self._newer.discard(peer)
                self._were_members.discard(peer)
            case (str(greeting), str(peer)) if greeting in (HELLO, WELCOME):
                self._newer.add(peer)
                if greeting == HELLO:
                    self._tell(peer, WELCOME)
            case _:
                return False
        return True

    async def step(self, members: list[str]) -> list[str]:
        """Read the next states, if a search is needed; return the keys of the workers to start."""
        self._members = set(members)
        self._were_members |= self._members
        if self._after is None or not self._is_my_turn():
            return []
        writer, note_key = current_writer(), Key(REPEATS_NOTE, self._kind)
        revision, note = await read_note(note_key)
        if note is None or (SEARCHED in note and not self._has_lost_older):
            self._after = None
            return []
        if not self._after:
            self._is_final = writer.stage is Stage.UPGRADED
        found, count = [], 0
        async for name, saved in writer.store.states(self._kind, self._after):
            if _is_stalled(saved.state or b""):
                found.append(name)
                self._is_final = False
            count += 1
            if count == READ_MAX:
                self._after = name
                return found
        self._after = None
        if self._is_final != (SEARCHED in note):
            write_note(note_key, revision, {SEARCHED: True} if self._is_final else {})
        return found

    def _is_my_turn(self) -> bool:
        """Whether this is the first of the newer members by name. If that one leaves, the next one searches."""
        return all(str(node().name) < peer for peer in self._newer & self._members)

    def _tell(self, peer: str, greeting: str) -> None:
        if peer in node().nodes():  # else it would be dialled
            with suppress(LinkBusy):
                send((self._name, peer), (greeting, str(node().name)))


def _is_stalled(state: bytes) -> bool:
    try:
        return REPEATS.encode() in state and bool(stalled_repeats(decode_entries(state)))
    except DecodeError:
        return True  # starting the worker reports the problem
