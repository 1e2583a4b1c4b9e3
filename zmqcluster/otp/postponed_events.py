"""The events that a state machine has postponed. They have left its mailbox, so they need a bound of their own.

Above ``POSTPONED_PERCENT`` of the node's budget for mailboxes, a further call fails with ``MailboxFull``, and a further
cast or message is dropped. Both are reported. As in a mailbox, signals, alarms and timeouts are never dropped.
For the dropped broadcasts of each subscription, one ``Lagged`` follows the events that were kept.
"""

from zmqcluster.core import (
    Down,
    Exit,
    Gap,
    UndroppableMessage,
    current_scheduler,
    keep_origins,
    message_bytes,
    taken_origin,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import MailboxFull
from zmqcluster.otp.server.callback_arguments import Alarm
from zmqcluster.otp.state_machine_events import Called, Event, Received, Told
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.subscribers import Lagged, Subscription, gap_notice
from zmqcluster.support.constants import STATE_BYTES_MAX

POSTPONED_PERCENT = 80  # the same limit as for one mailbox
SAVED_BYTES_MAX = STATE_BYTES_MAX // 2  # of the casts of a durable machine, which are a part of its state
EVENT_BYTES, CALL_BYTES = 56, 256  # overhead in addition to the request

UNDROPPABLE = (Exit, Down, Alarm, UndroppableMessage)


class PostponedEvents:
    """The postponed events of one machine of the class ``subject``, the oldest first."""

    __slots__ = ("_is_saved", "_losses", "_origins", "_saved_bytes", "_size_bytes", "_subject", "events")

    def __init__(self, subject: str, *, is_saved: bool = False) -> None:
        self.events: list[Event] = []
        self._subject = subject
        self._is_saved = is_saved
        self._size_bytes = 0
        self._saved_bytes = 0  # of the casts, if they are saved
        self._origins: dict[int, Subscription] = {}  # by the id of an event that is not handled yet
        self._losses: dict[Subscription, int] = {}
        keep_origins()

    def receive(self, message: object) -> Received:
        """Return the event for the message that the machine has just taken from its mailbox."""
        return self._event_of(message, taken_origin())

    def forget(self, event: Event) -> None:
        """Call this when ``event`` was handled, and not postponed."""
        self._origins.pop(id(event), None)

    def add(self, event: Event) -> bool:
        """Keep ``event``, or refuse it if too much is postponed already. Return whether it is kept."""
        scheduler = current_scheduler()
        size_bytes = _droppable_bytes(event)
        is_full = self._size_bytes * 100 > scheduler.mailbox_bytes_max * POSTPONED_PERCENT
        if self._is_saved and isinstance(event, Told):
            is_full = is_full or self._saved_bytes + size_bytes > SAVED_BYTES_MAX
            self._saved_bytes += 0 if is_full else size_bytes
        if is_full and id(event) in self._origins:
            self._count_loss(event)
        elif not is_full or not size_bytes:
            self.events.append(event)
            self._size_bytes += size_bytes
            return True
        else:
            report_overload(scheduler, "mailbox_full", self._subject)
            if isinstance(event, Called):
                event.caller.fail(MailboxFull(current_pid(), len(self.events)))
        return False

    def take(self) -> list[Event]:
        """Remove and return all events."""
        events = self.events
        for subscription, count in self._losses.items():
            events.append(self._event_of(gap_notice(subscription, Gap(count, "slow")), subscription))
        self.events = []
        self._size_bytes = self._saved_bytes = 0
        self._losses.clear()
        return events

    def _event_of(self, message: object, origin: Subscription | None) -> Received:
        event = Received(message)
        if origin is not None:
            self._origins[id(event)] = origin
        return event

    def _count_loss(self, event: Event) -> None:
        """Count a broadcast as lost. A ``Lagged`` that is postponed again becomes a part of the next one."""
        subscription = self._origins.pop(id(event))
        lagged = _lagged_in(event)
        if lagged is None:
            count = 1
            report_overload(current_scheduler(), "mailbox_full", self._subject)
        else:
            count = lagged.count
        self._losses[subscription] = self._losses.get(subscription, 0) + count


def _lagged_in(event: Event) -> Lagged | None:
    match event:
        case Received(Lagged() as lagged) | Received(tuple((str(), Lagged() as lagged))):
            return lagged
    return None


def _droppable_bytes(event: Event) -> int:
    """Return the memory of an event that another process has sent; 0 for one that must not be dropped."""
    if isinstance(event, Called):
        return CALL_BYTES + message_bytes(event.request)
    if isinstance(event, Told):
        return EVENT_BYTES + message_bytes(event.request)
    if isinstance(event, Received) and not isinstance(event.message, UNDROPPABLE) and _lagged_in(event) is None:
        return EVENT_BYTES + message_bytes(event.message)
    return 0
