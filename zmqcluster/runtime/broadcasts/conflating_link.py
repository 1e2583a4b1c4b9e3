"""Conflation on a link: when the broadcasts are sent that were held for a peer that wants only the latest.

    the quota is used ──> a mark is sent, and broadcasts are held ──> the mark is reached ──> they are sent

The *quota* bounds the bytes of such broadcasts that the peer has yet to read. marks.py tells when it has read them.
native/bus/conflation.pxi holds the broadcasts. It calls ``mark_quota`` and ``send_due`` on the link itself, which is
why this part of ``Link`` is a base class.
"""

import asyncio
from collections.abc import Callable

from zmqcluster.core import BroadcastLink, Conflation, PeerConnection
from zmqcluster.runtime.broadcasts.marks import Marks


class ConflatingLink(BroadcastLink):
    """``held_number`` is what ``drop_held`` has returned at the end of the previous session: see ``Conflation``."""

    def __init__(self, connection: PeerConnection, held_number: int, loop: asyncio.AbstractEventLoop) -> None:
        self.connection = connection
        self.marks = Marks(connection, loop)
        self.conflation = Conflation(held_number=held_number)

    def send_held(self, is_due: Callable[[str, str], bool]) -> None:
        """Send the held broadcasts for which ``is_due(scope, topic)`` is true, whatever the quota."""
        self.send_all(self.conflation.take_matching(is_due))

    def send_due(self) -> None:
        """Send the held broadcasts that the quota has room for."""
        due = self.conflation.take_due()
        self.send_all(due)
        if due and self.conflation.is_quota_used:
            self.mark_quota(due[-1].sender)

    def mark_quota(self, last_sender: int) -> None:
        self.marks.send(self._on_quota_read, after=last_sender)

    def _on_quota_read(self) -> None:
        self.conflation.on_mark_reached()
        self.send_due()

    def drop_held(self) -> int:
        """The session has ended. Return the ``held_number`` for the next one."""
        held_number = self.conflation.held_number
        self.conflation = Conflation()
        return held_number
