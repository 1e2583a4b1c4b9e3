"""When the replica of a map sends its digest to its readers: after a change, and then ever more rarely.

    a change          at the end of that interval
    a fetch           at the end of two intervals, because the answer may be withheld, or the reader's retry
    otherwise         after ``PAUSE_INTERVALS`` for each reader, and then after twice the pause before

A digest goes over the session, so one is enough to reveal every change that a reader has missed. The later ones can
only reveal a copy that a bug has damaged. Their pause grows with the readers, so a node gets as few in any cluster.

A cluster supervisor takes only its intervals from here: its replicas publish in turn, see its ``DigestExchange``.
"""

from zmqcluster.network.protocol.aligned_timers import until_multiple

PAUSE_INTERVALS = 120


class DigestSchedule:
    """The schedule of one replica.

    Attributes:
        is_cluster_large: the node has so many peers that replicas must send fewer digests. Its driver says so.
        pause_end_ms: when the next digest is due if nothing happens.
    """

    def __init__(self) -> None:
        self.is_cluster_large = False
        self.pause_end_ms = 0
        self._pause_ms = 0
        self._sequence = -1  # of the last digest
        self._owed_count = 0  # digests that are due even without a change

    def set_pace(self, *, is_cluster_large: bool) -> None:
        """Adapt the schedule to the peers that the node has now."""
        self.is_cluster_large = is_cluster_large

    def interval_end_ms(self, now_ms: int, interval_ms: int) -> int:
        """Return when the interval that begins now ends. In a large cluster, those of all replicas end together."""
        return now_ms + (int(until_multiple(now_ms, interval_ms)) if self.is_cluster_large else interval_ms)

    def on_reader_behind(self) -> None:
        """A reader may lack changes, although it has got the last digest."""
        self._owed_count = 2

    def is_pending(self, sequence: int) -> bool:
        """Return whether a replica whose last change has the number ``sequence`` must not pause."""
        return sequence != self._sequence or self._owed_count > 0

    def is_due(self, sequence: int, now_ms: int, interval_ms: int, readers_count: int) -> bool:
        """Count an interval that ends now; return whether to send the digest."""
        if self.is_pending(sequence):
            self._pause_ms = PAUSE_INTERVALS * interval_ms * max(1, readers_count)
        elif now_ms >= self.pause_end_ms:
            self._pause_ms *= 2
        else:
            return False
        self._sequence = sequence
        self._owed_count = max(0, self._owed_count - 1)
        self.pause_end_ms = now_ms + self._pause_ms
        return True
