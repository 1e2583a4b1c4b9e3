"""Intervals and timeouts of a node, each with its formula.

    heartbeat ──beat_ms──> heartbeat ──> ...            stalled: the loop did not turn for stalled_ms
      │                                                 down:    it did not turn for hung_ms
      └── suspect_ms ──> suspected; other nodes are asked
      └──────── silence_ms = beats_lost × beat_ms + delay ────────> down, if no other node hears it
      └──────────────────────── unreachable_ms ─────────────────────────────> down, even if others hear it

Rules: all are whole milliseconds, and all nodes of a cluster use the same. ``Timing`` refuses values that contradict
each other.
"""

from dataclasses import dataclass

from zmqcluster.errors import ConfigError
from zmqcluster.network.protocol.failure_detector.detector_events import DetectorLimits
from zmqcluster.support.constants import SETUP_MS_MAX

UNACKED_MS_MIN = 20_000
ROUND_TRIP_MS_MIN = 250
ALL_TO_ALL_MIN = 20
RESTING_TICK_MS_MAX = 1_000  # tools count a node as stalled if its loop has not turned for 2 s


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """The heartbeat intervals and timeouts of a node, in milliseconds. Pass it as ``timing``, the same on all nodes.

    Most programs use a preset: ``Timing.lan()``, which is the default, ``Timing.local()`` or ``Timing.wan()``.
    ``Timing.of`` derives all values from three numbers, by the formulas below.

    Attributes:
        beat_ms: the interval between heartbeats, which a native thread sends.
        silence_ms: a peer that is silent for longer is down. Formula: heartbeats that may be lost × beat_ms + the
            longest delay.
        suspect_ms: a peer that is silent for longer is suspected, and other nodes are asked about it. Half of
            silence_ms, so that their answers arrive in time.
        unreachable_ms: a peer that other nodes hear is down if it is silent here for longer. 1.5 × silence_ms, so that
            every view is settled within 2 × silence_ms.
        helpers_max: the number of other nodes that are asked. Source: SWIM, IndirectChecks of memberlist.
        all_to_all_max: in a cluster of up to this many nodes, each receives the heartbeats of all others. In a larger
            one it receives those of five, and of any node that is in doubt.
        stalled_ms: a loop that does not turn for longer is stalled. Equal to beat_ms, so that it shows within two
            heartbeats.
        hung_ms: a node whose loop does not turn for longer is down, although it sends heartbeats. A minute on every
            network, because the node answers nothing meanwhile. Source: HEART_BEAT_TIMEOUT of Erlang's heart.
        tick_ms: the interval between checks of all timeouts. silence_ms / 20, so that a silence is detected within 5 %,
            and at most beat_ms / 2, so that a lag is measured to half a heartbeat.
        verify_ms: the interval between checks that the peer still has the session. 3 × silence_ms; rarely needed,
            because a node that ends a session notifies the peer in three ways.
        unacked_ms: a connection ends if the peer's kernel acknowledges no data for this long. 10 × silence_ms, at least
            20 s, which is seven retransmissions, each twice as late as the one before. It detects a connection that a
            firewall has dropped; a partition is detected by the peer's silence.
        goodbye_ms: how long a graceful shutdown waits for the peers. Half of silence_ms, at least 500.
        round_trip_ms: a healthy peer answers within this time. Half of the longest delay, at least 250.
        setup_ms: an attempt to connect that takes longer has failed. 16 × round_trip_ms, because the two connections of
            a session take seven, and at least 7 s. Source: OTP net_setuptime. On a busy host, an attempt
            continues while other handshakes succeed or the host is overloaded, for at most hung_ms more.
        retry_ms: the delay before the first retry of a connect; doubled at each failure, with jitter.
        retry_ms_max: the longest wait between attempts. silence_ms, at most 5 s, so that the end of a partition is
            detected about as fast as its start.
        rejoin_ms: for this long after a node's graceful shutdown, topologies connect only to its next incarnation, and
            its absence is not logged.
    """

    beat_ms: int
    suspect_ms: int
    silence_ms: int
    unreachable_ms: int
    stalled_ms: int
    tick_ms: int
    verify_ms: int
    unacked_ms: int
    goodbye_ms: int
    helpers_max: int = 3
    all_to_all_max: int = ALL_TO_ALL_MIN
    hung_ms: int = 60_000
    round_trip_ms: int = ROUND_TRIP_MS_MIN
    setup_ms: int = SETUP_MS_MAX
    retry_ms: int = 50
    retry_ms_max: int = 5_000
    rejoin_ms: int = 30_000

    def __post_init__(self) -> None:
        rules = (
            (self.tick_ms >= 1, "tick_ms is at least 1"),
            (self.tick_ms <= self.beat_ms, "a tick is not longer than beat_ms, or every heartbeat reports a lag"),
            (self.silence_ms > 3 * self.beat_ms, "silence_ms is more than 3 heartbeats: one may be lost"),
            (self.suspect_ms > self.beat_ms, "suspect_ms is more than beat_ms: a heartbeat may be late"),
            (
                self.suspect_ms < self.silence_ms <= self.unreachable_ms,
                "suspect_ms is less than silence_ms, and that is not above unreachable_ms",
            ),
            (self.helpers_max >= 0, "helpers_max is not negative"),
            (self.all_to_all_max >= ALL_TO_ALL_MIN, f"all_to_all_max is at least {ALL_TO_ALL_MIN}"),
            (self.unacked_ms >= self.silence_ms, "unacked_ms is at least silence_ms: heartbeats decide first"),
            (self.stalled_ms >= 2 * self.tick_ms, "stalled_ms is at least 2 ticks: a lag of one tick is usual"),
            (self.hung_ms > self.unreachable_ms, "hung_ms is more than unreachable_ms: the process still runs"),
            (self.verify_ms >= self.tick_ms, "verify_ms is at least a tick"),
            (self.round_trip_ms >= 1, "round_trip_ms is at least 1"),
            (self.goodbye_ms < self.setup_ms, "goodbye_ms is less than setup_ms"),
            (0 < self.retry_ms <= self.retry_ms_max, "retry_ms is more than 0 and not above retry_ms_max"),
            (self.rejoin_ms >= 0, "rejoin_ms is not negative"),
        )
        for holds, rule in rules:
            if not holds:
                raise ConfigError(f"Timing: {rule}; got {self}")

    @classmethod
    def of(cls, beat_ms: int, *, beats_lost: int, delay_ms: int) -> Timing:
        """Return a ``Timing`` whose intervals are all derived from three numbers. A node is down after
        ``beats_lost * beat_ms + delay_ms`` of silence.

        Args:
            beat_ms: The interval between heartbeats, in milliseconds.
            beats_lost: The number of consecutive heartbeats that may be lost.
            delay_ms: The longest delay of a message in the network, in milliseconds.
        """
        silence_ms = beats_lost * beat_ms + delay_ms
        round_trip_ms = max(delay_ms // 2, ROUND_TRIP_MS_MIN)
        return cls(
            beat_ms=beat_ms,
            suspect_ms=silence_ms // 2,
            silence_ms=silence_ms,
            unreachable_ms=silence_ms * 3 // 2,
            stalled_ms=beat_ms,
            tick_ms=min(silence_ms // 20, beat_ms // 2),
            verify_ms=3 * silence_ms,
            unacked_ms=max(10 * silence_ms, UNACKED_MS_MIN),
            goodbye_ms=min(max(500, silence_ms // 2), SETUP_MS_MAX // 2),
            round_trip_ms=round_trip_ms,
            setup_ms=max(16 * round_trip_ms, SETUP_MS_MAX),
            retry_ms_max=min(silence_ms, 5_000),
        )

    @classmethod
    def local(cls) -> Timing:
        """Return the preset for nodes on one host. A node is down after 0.6 seconds of silence."""
        return cls.of(100, beats_lost=5, delay_ms=100)

    @classmethod
    def lan(cls) -> Timing:
        """Return the default preset, for nodes in one data centre. A node is down after 2 seconds of silence."""
        return cls.of(250, beats_lost=7, delay_ms=250)

    @classmethod
    def wan(cls) -> Timing:
        """Return the preset for nodes in several regions. A node is down after 10 seconds of silence."""
        return cls.of(1_000, beats_lost=8, delay_ms=2_000)

    @property
    def catch_up_ms(self) -> int:
        """A node that joins waits this long for the groups and names of a peer, which takes two round trips."""
        return 4 * self.round_trip_ms

    @property
    def dial_ms(self) -> int:
        """A tcp connection that is not established within this time is dialled again.

        The kernel would wait twice as long after each lost packet: 5 s after a partition of 15 s.
        """
        return 2 * self.round_trip_ms

    @property
    def digest_ms(self) -> int:
        """The interval at which replicas compare what they have; the answer to one digest arrives before the next."""
        return 2 * self.round_trip_ms

    @property
    def resting_tick_ms(self) -> int:
        """The interval between the ticks of a node that waits for no peer, and has only quiet ones.

        It is at most half of silence_ms, so that the node notices every pause for which a peer may have given it up.
        """
        return max(self.tick_ms, min(self.silence_ms // 2, RESTING_TICK_MS_MAX))

    @property
    def limits(self) -> DetectorLimits:
        """The intervals that the failure detector uses."""
        return DetectorLimits(
            beat_ms=self.beat_ms,
            tick_ms=self.tick_ms,
            stalled_ms=self.stalled_ms,
            hung_ms=self.hung_ms,
            suspect_ms=self.suspect_ms,
            silence_ms=self.silence_ms,
            unreachable_ms=self.unreachable_ms,
            unacked_ms=self.unacked_ms,
            helpers_max=self.helpers_max,
            all_to_all_max=self.all_to_all_max,
        )
