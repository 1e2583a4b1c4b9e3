"""The events that a state machine has postponed. They have left its mailbox, so they need a bound of their own.

Above ``POSTPONED_PERCENT`` of the node's budget for mailboxes, a further call fails with ``MailboxFull``, and a further
cast or message is dropped. Both are reported. As in a mailbox, signals, alarms and timeouts are never dropped.
"""

from __future__ import annotations

from zmqcluster.core import Down, Exit, UndroppableMessage, current_scheduler, message_bytes
from zmqcluster.core import self as current_pid
from zmqcluster.errors import MailboxFull
from zmqcluster.otp.server.callback_arguments import Alarm
from zmqcluster.otp.state_machine_events import Called, Event, Received, Told
from zmqcluster.runtime.overload import report_overload

__all__ = ["POSTPONED_PERCENT", "PostponedEvents"]

POSTPONED_PERCENT = 80  # the same limit as for one mailbox
EVENT_BYTES, CALL_BYTES = 56, 256  # overhead in addition to the request

UNDROPPABLE = (Exit, Down, Alarm, UndroppableMessage)


class PostponedEvents:
    """The postponed events of one machine of the class ``subject``, the oldest first."""

    __slots__ = ("_size_bytes", "_subject", "events")

    def __init__(self, subject: str) -> None:
        self.events: list[Event] = []
        self._subject = subject
        self._size_bytes = 0

    def add(self, event: Event) -> None:
        """Keep ``event``, or refuse it if too much is postponed already."""
        scheduler, size_bytes = current_scheduler(), _droppable_bytes(event)
        if not size_bytes or self._size_bytes * 100 <= scheduler.mailbox_bytes_max * POSTPONED_PERCENT:
            self.events.append(event)
            self._size_bytes += size_bytes
            return
        report_overload(scheduler, "mailbox_full", self._subject)
        if isinstance(event, Called):
            event.caller.fail(MailboxFull(current_pid(), len(self.events)))

    def take(self) -> list[Event]:
        """Remove and return all events."""
        events, self.events, self._size_bytes = self.events, [], 0
        return events


def _droppable_bytes(event: Event) -> int:
    """Return the memory of an event that another process has sent; 0 for one that must not be dropped."""
    if isinstance(event, Called):
        return CALL_BYTES + message_bytes(event.request)
    if isinstance(event, Told):
        return EVENT_BYTES + message_bytes(event.request)
    if isinstance(event, Received) and not isinstance(event.message, UNDROPPABLE):
        return EVENT_BYTES + message_bytes(event.message)
    return 0
