"""The greeting that begins a session, and the first broadcasts that follow it.

    this node greets ──> broadcasts that have to wait are held ──> the peer's greeting arrives ──> they are released

Until the peer has said what it wants, it gets everything. The hold spares it the long broadcasts that it does not want.
The *first broadcasts* are those that this node has kept since its start: see protocol/first_broadcasts.py.
"""

from functools import partial

from zmqcluster.core import encode
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import KeptBroadcast
from zmqcluster.runtime.broadcasts.protocol.notices import Dropped, Greeting
from zmqcluster.runtime.broadcasts.protocol.peer_interest import PeerInterest


def greet(link: Link, greeting: Greeting) -> None:
    """Send the first notice, and hold the broadcasts that have to wait until ``release_held``."""
    link.notify(greeting)
    if not link.connection.queued_senders():  # two nodes must not hold their greetings for each other
        link.connection.hold_broadcasts()


def release_held(link: Link) -> None:
    """The peer has said what it wants. Send the held broadcasts, but only a notice of the long unwanted ones."""
    link.connection.release_broadcasts(partial(_notice_if_unwanted, link.interest))


def release_if_heard(link: Link) -> None:
    """The greeting is the peer's first data. If that has not ended the hold, it could not be read."""
    if link.connection.holds_broadcasts and link.connection.received_bytes > 0:
        release_held(link)


def _notice_if_unwanted(interest: PeerInterest, head: object) -> bytes | None:
    """The notice is counted as the broadcast was, and is a gap for a subscriber that has begun meanwhile."""
    match head:
        case (str(scope), str(key), _) | (str(scope), str(key), _, None, _):  # an address would be the fourth field
            topic = str.__str__(key)
            if not interest.wants(scope, topic) and not interest.wants_latest(scope, topic):
                return encode(Dropped(scope, key, 1))  # the member of an enum has subscribers of its own
    return None


def send_kept(link: Link, kept: KeptBroadcast, uptime_ms: int) -> None:
    """Send one of the first broadcasts, after the direct messages that were sent before it.

    The peer discards it unless it has run for ``uptime_ms``, which precedes the head.
    """
    link.totals[kept.scope] += 1
    link.connection.send_pending(kept.number)
    link.send(kept.head, kept.message, kept.sender, encode(uptime_ms))


def end_kept(link: Link, scope: str, uptime_ms: int) -> None:
    """Report a gap after the first broadcasts of each publisher, if the peer has run for ``uptime_ms``."""
    link.report_in_each_queue(scope, encode(uptime_ms) + encode(Dropped(scope, None, 1)))
