"""The rules of a close: whether to wait for a peer that may lack a broadcast, and what to report if waiting is over.

    the peer lacks a message, and       policy of a Bus     policy of a node
    is connected                        wait, then fail     wait while it reads or holds; report it if the goodbye fails
    is known to be running              wait, then fail     report
    was lost, and may be running        report              report
    was never met, and may be running   warn                report

To *report* is to fail in a Bus or a client, which raise ``NoConnectionError``. Any other node has no caller, and warns.
../stopping.py collects the facts.
"""

from enum import Enum, IntEnum
from typing import NamedTuple


class Verdict(IntEnum):
    """If a peer has several verdicts, the greatest one counts."""

    DONE = 0
    WAIT = 1
    WARN = 2
    FAIL = 3


class Contact(Enum):
    """The state of the closing node's session with a peer."""

    CONNECTED = "connected"
    LOST = "lost"  # the session has ended without a goodbye
    UNMET = "unmet"
    FAILED = "failed"  # the goodbye has failed, or the node has tried this peer and then broadcast to nobody
    LISTED = "listed"  # the Bus's topologies list this address, and the Bus has reached none of their addresses


class PeerFacts(NamedTuple):
    """What a closing node knows of one peer."""

    node: str
    contact: Contact
    lacks_message: bool = True  # it may want a message that it has not acknowledged
    is_running: bool = False  # it is known to be running, although it is not connected
    may_be_running: bool = True  # nothing suggests that it has ended
    is_client: bool = False
    is_in_cluster: bool = True  # for a closing client: the hubs list the peer, or did when the last hub was lost
    is_late: bool = False  # it began to lack a message after the close had stopped admitting further peers
    has_gap: bool = False  # it has reconnected, but the messages that it missed cannot be sent again


class CloseFacts(NamedTuple):
    """What a closing node knows of itself."""

    is_bus: bool
    is_client: bool
    can_wait: bool
    has_published_alone: bool  # a broadcast has reached nobody, and no peer has connected since


def judge(peer: PeerFacts, close: CloseFacts) -> Verdict:
    """Return what the close must do about one peer."""
    report = Verdict.FAIL if close.is_bus or close.is_client else Verdict.WARN
    if peer.contact is Contact.FAILED or (peer.has_gap and not close.can_wait):
        return report
    if peer.contact is Contact.LISTED:  # a Bus that listens may have had its receivers among those that dial it
        return Verdict.FAIL if close.is_client else Verdict.WARN
    if not peer.lacks_message:
        return Verdict.DONE
    return _judge_for_bus(peer, close) if close.is_bus else _judge_for_node(peer, close, report)


def _judge_for_bus(peer: PeerFacts, close: CloseFacts) -> Verdict:
    if (peer.contact is Contact.CONNECTED or peer.is_running) and not peer.is_late:
        return Verdict.WAIT if close.can_wait else Verdict.FAIL
    if peer.contact is Contact.LOST and _is_missed(peer, close):
        return Verdict.FAIL
    is_doubtful = peer.contact is Contact.UNMET and peer.may_be_running and not peer.is_running
    return Verdict.WARN if is_doubtful else Verdict.DONE


def _judge_for_node(peer: PeerFacts, close: CloseFacts, report: Verdict) -> Verdict:
    if peer.contact is Contact.CONNECTED:  # the goodbye follows the messages, and confirms them
        return Verdict.WAIT if close.can_wait else Verdict.DONE
    return report if _is_missed(peer, close) else Verdict.DONE


def _is_missed(peer: PeerFacts, close: CloseFacts) -> bool:
    """Return whether an absent peer still counts as a receiver, although it is not known to be running."""
    if not peer.may_be_running:
        return False
    if close.is_client:
        return peer.is_in_cluster or close.has_published_alone
    return not peer.is_client  # no hub tells a listening node who is running, and a lost client seldom returns
