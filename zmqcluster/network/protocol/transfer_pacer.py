"""Pacing of transfers: snapshots and other long series of messages, which are sent as the connection takes them.

    a round:   a part of each transfer in turn, up to the round's bytes ──> wait until these are sent ──> next round

All transfers to one peer share one pacer, so only one round waits in the connection, whatever their number and size.
A round is as large as the free part of the window, so it fills a fast link, and calls on a slow one wait for little
more than one part. If users keep the connection full, a round waits behind their bytes, and grows with them: the
transfers then get about a tenth of the link.
"""

import logging
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from zmqcluster.core import PeerConnection, Scheduler
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.transfer import Transfer
from zmqcluster.support.constants import INTERNAL_BYTES_MAX

log = logging.getLogger("zmqcluster.cluster")

ROUND_BYTES_MIN = 64 * 1024
ROUND_BYTES_MAX = INTERNAL_BYTES_MAX // 4
USERS_PER_OWN_BYTE = 4
STEP_PARTS_MAX = 8  # in one turn of the event loop; they take about a millisecond


class PacedTransfer(NamedTuple):
    """A transfer of the process ``sender``, and the function that sends one of its parts."""

    transfer: Transfer
    sender: Pid
    send: Callable[[Any], None]


def start_transfer(
    scheduler: Scheduler, peer: str, transfer: Transfer, sender: Pid, send: Callable[[Any], None]
) -> None:
    """Call ``send`` with each part of ``transfer``, from the next turn of the event loop on.

    The rest is dropped when the session ends or ``sender`` exits: the next session or process begins anew.
    """
    connection = scheduler.connection_to(peer)
    if connection is None or connection.state != "up":
        return
    pacer = connection.pacer
    if pacer is None:
        pacer = TransferPacer(scheduler, connection)
        connection.pace_transfers_with(pacer)
    pacer.add(PacedTransfer(transfer, sender, send))


def is_transferring(scheduler: Scheduler, peer: str, sender: Pid) -> bool:
    """Whether parts of a transfer of ``sender`` to ``peer`` are not sent yet."""
    connection = scheduler.connection_to(peer)
    return connection is not None and connection.pacer is not None and connection.pacer.has_parts_of(sender)


class TransferPacer:
    """The transfers of one session."""

    def __init__(self, scheduler: Scheduler, connection: PeerConnection) -> None:
        self._scheduler = scheduler
        self._connection = connection
        self._waiting: deque[PacedTransfer] = deque()
        self._senders: dict[Pid, None] = {}  # those with parts in the current round
        self._is_running = False

    def add(self, paced: PacedTransfer) -> None:
        # A transfer that was replaced must not pile up here while the peer reads nothing.
        self._waiting = deque(each for each in self._waiting if self._has_parts(each))
        self._waiting.append(paced)
        if not self._is_running:
            self._is_running = True
            self._scheduler.loop.call_soon(self._begin_round, context=self._scheduler.context)

    def has_parts_of(self, sender: Pid) -> bool:
        return sender in self._senders or any(each.sender == sender and each.transfer for each in self._waiting)

    def _has_parts(self, paced: PacedTransfer) -> bool:
        return bool(paced.transfer) and self._scheduler.is_alive(paced.sender)

    def _begin_round(self) -> None:
        self._senders.clear()
        if not self._waiting:
            self._is_running = False
            return
        connection = self._connection
        free_bytes = connection.window_bytes - (connection.sent_bytes - connection.acked_bytes)
        share_bytes = connection.shared_buffered_bytes // USERS_PER_OWN_BYTE
        self._step(min(max(ROUND_BYTES_MIN, free_bytes, share_bytes), ROUND_BYTES_MAX))

    def _step(self, left_bytes: int) -> None:
        """Send the next parts of a round that still has ``left_bytes``."""
        connection = self._connection
        for _ in range(STEP_PARTS_MAX):
            if connection.state != "up":
                return
            if left_bytes <= 0 or not self._waiting:
                connection.when_sent(list(self._senders), self._begin_round)
                return
            written_bytes = connection.sent_bytes + connection.buffered_bytes
            self._send_part(self._waiting.popleft())
            left_bytes -= connection.sent_bytes + connection.buffered_bytes - written_bytes
        self._scheduler.loop.call_soon(self._step, left_bytes, context=self._scheduler.context)

    def _send_part(self, paced: PacedTransfer) -> None:
        if not self._has_parts(paced):
            return
        self._senders[paced.sender] = None
        try:
            paced.send(paced.transfer.next_part())
        except Exception:  # such as a value that was changed in place, and can no longer be encoded
            log.exception("%r cannot send to %s, and is killed", paced.sender, self._connection.node)
            self._scheduler.exit(paced.sender, paced.sender, Kill())  # the peer must not wait for the rest
            return
        if paced.transfer:
            self._waiting.append(paced)
