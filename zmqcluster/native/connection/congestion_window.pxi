# The congestion window of a PeerConnection: the number of bytes that may be sent without an acknowledgement.
#
# In each round, the acknowledgement of the frame that fills the window is timed. The window grows while that takes
# about as long as in the fastest round: it doubles, or grows by an eighth after it was too large once. It shrinks when
# it takes QUEUE_DELAY_NS longer: then bytes queue on the path, and all messages wait behind them. Source: Vegas,
# LEDBAT. The fastest round is measured again every RTT_PROBE_NS, with a minimal window. Source: BBR.
# If the peer has waited for the following frame before it acknowledged, that frame is timed instead.
#
# A lost packet delays acknowledgements too, because TCP holds back all later bytes for the round trip that the
# retransmission takes. A smaller window does not shorten that delay. The two causes differ in their pattern:
#
#    a queue            |    |    |    |    |    |    |      one frame at a time, at the rate of the bottleneck
#    a retransmission   |    |                 ||||   |      silence, then several frames at once
#
# The path counts as lossy while two of the last 16 rounds were slow and had such a burst; a short pause of the peer
# causes one. A round may then take two round trips and QUEUE_DELAY_NS, and only two slower ones in a row shrink the
# window, because a retransmission can be lost too.
# Every round may meet a loss there, so the round trip is timed apart, also while the window is not full.

cdef uint64_t WINDOW_BYTES_MAX = constants.WINDOW_BYTES_MAX
cdef uint64_t WINDOW_BYTES_MIN = constants.WINDOW_BYTES_MIN
cdef uint64_t QUEUE_DELAY_NS = constants.QUEUE_DELAY_NS
cdef uint64_t RTT_PROBE_NS = constants.RTT_PROBE_NS
cdef uint64_t UNKNOWN_RTT_NS = 3_600_000_000_000    # longer than any that is measured


cdef struct TimedFrame:
    uint64_t end_bytes                  # the value of sent_bytes after the frame; 0: none is timed
    uint64_t sent_ns


cdef struct CongestionWindow:
    TimedFrame filling                  # the frame that filled the window; its acknowledgement ends the round
    TimedFrame following                # the frame after that one
    uint64_t round_min_ns               # the fastest round
    uint64_t next_probe_ns              # 0 before the first round
    uint64_t before_probe_bytes         # the window to return to; 0 unless this round is a probe
    bint was_too_large
    # The rest tells retransmissions from a queue.
    bint is_near                        # a retransmission takes less than QUEUE_DELAY_NS, so it needs no allowance
    TimedFrame sampled                  # any frame, for ``rtt_ns``
    uint64_t rtt_ns                     # the fastest acknowledgement of any frame
    uint64_t frame_bytes_max            # the longest frame of this round,
    uint64_t earlier_frame_bytes_max    # and of the round before
    uint64_t last_ack_ns
    uint64_t silence_ended_ns
    uint64_t acked_in_silence_bytes     # the value of acked_bytes during that silence
    bint has_burst                      # in this round
    uint16_t stalled_rounds             # a bit for each of the last rounds: it was slow, and had a burst
    uint64_t slow_round_ns              # on a lossy path: the last round, if it was slow and changed nothing; else 0


cdef inline void open_window(PeerConnection connection) noexcept:
    connection.window_bytes = WINDOW_BYTES_MIN
    connection.window.rtt_ns = UNKNOWN_RTT_NS


cdef inline int time_frame(PeerConnection connection, size_t frame_bytes) except -1:
    """Begin to time the frame that was just sent, if it fills the window or no other is sampled."""
    cdef CongestionWindow* window = &connection.window
    cdef uint64_t unacked_bytes = connection.sent_bytes - connection.acked_bytes
    if window.filling.end_bytes == 0:
        if unacked_bytes >= connection.window_bytes:
            window.filling = TimedFrame(connection.sent_bytes, clock_ns(connection.scheduler))
            window.following.end_bytes = 0
    elif window.following.end_bytes == 0:
        window.following = TimedFrame(connection.sent_bytes, clock_ns(connection.scheduler))
    if window.is_near:
        return 0
    window.frame_bytes_max = max(window.frame_bytes_max, frame_bytes)
    if window.sampled.end_bytes == 0:
        window.sampled = TimedFrame(connection.sent_bytes, clock_ns(connection.scheduler))
    return 0


cdef inline bint is_timing(PeerConnection connection) noexcept:
    return (connection.window.filling.end_bytes | connection.window.sampled.end_bytes) != 0


cdef int time_ack(PeerConnection connection, uint64_t acked_bytes) except -1:
    """Note an acknowledgement, before ``connection.acked_bytes`` is updated."""
    cdef CongestionWindow* window = &connection.window
    cdef uint64_t now_ns
    if acked_bytes == connection.acked_bytes:
        return 0
    now_ns = clock_ns(connection.scheduler)
    if window.filling.end_bytes:
        detect_burst(window, connection.acked_bytes, acked_bytes, now_ns)
    if 0 < window.sampled.end_bytes <= acked_bytes:
        stop_timing(window, &window.sampled, now_ns)
    if 0 < window.filling.end_bytes <= acked_bytes:
        record_stall(window, now_ns - window.filling.sent_ns)
        if has_waited_for_following(window, connection.acked_bytes, acked_bytes):
            window.filling = window.following
        end_round(connection, stop_timing(window, &window.filling, now_ns), now_ns)
    return 0


cdef bint has_waited_for_following(CongestionWindow* window, uint64_t before_bytes, uint64_t acked_bytes) noexcept:
    """Whether the peer had less than ACK_BYTES to acknowledge, for so long that the round would look like a queue."""
    return window.filling.end_bytes - before_bytes < ACK_BYTES \
        and 0 < window.following.end_bytes <= acked_bytes \
        and window.following.sent_ns - window.filling.sent_ns > QUEUE_DELAY_NS


cdef uint64_t stop_timing(CongestionWindow* window, TimedFrame* frame, uint64_t now_ns) noexcept:
    """Return how long the acknowledgement of ``frame`` took."""
    cdef uint64_t took_ns = now_ns - frame.sent_ns
    frame.end_bytes = 0
    window.rtt_ns = min(window.rtt_ns, took_ns)
    window.is_near = window.rtt_ns < QUEUE_DELAY_NS // 2
    return took_ns


cdef void detect_burst(CongestionWindow* window, uint64_t before_bytes, uint64_t acked_bytes, uint64_t now_ns) noexcept:
    """Set ``has_burst`` if a silence ends with more acknowledged bytes than the arrival of one frame explains."""
    cdef uint64_t one_ack_bytes = ACK_BYTES + max(window.frame_bytes_max, window.earlier_frame_bytes_max)
    cdef bint is_at_once
    if now_ns - window.last_ack_ns >= window.rtt_ns // 2:
        window.silence_ended_ns = now_ns
        window.acked_in_silence_bytes = before_bytes
    window.last_ack_ns = now_ns
    is_at_once = now_ns - window.silence_ended_ns <= window.rtt_ns // 32
    if is_at_once and acked_bytes - window.acked_in_silence_bytes >= one_ack_bytes:
        window.has_burst = True


cdef void end_round(PeerConnection connection, uint64_t round_ns, uint64_t now_ns) noexcept:
    """Adapt the window to the time that the round took, or begin or end a probe."""
    cdef CongestionWindow* window = &connection.window
    cdef uint64_t size_bytes = connection.window_bytes
    if window.before_probe_bytes or window.next_probe_ns == 0:
        size_bytes = window.before_probe_bytes or 2 * size_bytes
        window.before_probe_bytes = 0
        window.round_min_ns = round_ns
        window.next_probe_ns = now_ns + RTT_PROBE_NS
    elif now_ns >= window.next_probe_ns:
        window.before_probe_bytes = size_bytes
        size_bytes = WINDOW_BYTES_MIN
        age_round_trip(window)
    else:
        window.round_min_ns = min(window.round_min_ns, round_ns)
        if is_lossy(window):
            size_bytes = adapt_on_lossy_path(window, size_bytes, round_ns)
        else:
            size_bytes = adapt_on_clean_path(window, size_bytes, round_ns)
    connection.window_bytes = min(max(size_bytes, WINDOW_BYTES_MIN), WINDOW_BYTES_MAX)


cdef void age_round_trip(CongestionWindow* window) noexcept:
    """Let the probe that begins find a longer round trip, because the route may have changed."""
    if window.before_probe_bytes < 2 * WINDOW_BYTES_MIN:    # an outdated round trip may be what keeps it so small
        window.rtt_ns = UNKNOWN_RTT_NS
        window.is_near = False
    else:
        window.rtt_ns += window.rtt_ns // 4                 # not more, because the probe may meet a loss


cdef inline bint is_lossy(CongestionWindow* window) noexcept:
    return (window.stalled_rounds & (window.stalled_rounds - 1)) != 0       # more than one bit is set


cdef void record_stall(CongestionWindow* window, uint64_t round_ns) noexcept:
    """Record whether the round that ends looks like one with a retransmission."""
    # A fast round has a burst on any fast path. A very slow one with a burst is a peer that was blocked.
    cdef bint fits_retransmission = window.rtt_ns * 3 // 2 < round_ns < 4 * window.rtt_ns + QUEUE_DELAY_NS
    window.stalled_rounds <<= 1
    if window.has_burst and fits_retransmission and not window.is_near:
        window.stalled_rounds |= 1
    window.has_burst = False
    window.earlier_frame_bytes_max = window.frame_bytes_max
    window.frame_bytes_max = 0


cdef uint64_t adapt_on_clean_path(CongestionWindow* window, uint64_t size_bytes, uint64_t round_ns) noexcept:
    """Return the next size of the window."""
    cdef uint64_t queued_ns = round_ns - window.round_min_ns
    window.slow_round_ns = 0
    if queued_ns <= QUEUE_DELAY_NS:
        return size_bytes + size_bytes // 8 if window.was_too_large else 2 * size_bytes
    window.was_too_large = True
    return max(size_bytes // 2, size_bytes * QUEUE_DELAY_NS // queued_ns)


cdef uint64_t adapt_on_lossy_path(CongestionWindow* window, uint64_t size_bytes, uint64_t round_ns) noexcept:
    """Return the next size of the window. It grows in larger steps, because many rounds are slow at any size."""
    cdef uint64_t allowed_ns = 2 * window.rtt_ns + QUEUE_DELAY_NS
    cdef uint64_t earlier_ns = window.slow_round_ns
    cdef uint64_t fitting_bytes
    window.slow_round_ns = 0
    if round_ns <= allowed_ns:
        return size_bytes + size_bytes // 2 if window.was_too_large else 2 * size_bytes
    if earlier_ns == 0:
        window.slow_round_ns = round_ns
        return size_bytes
    window.was_too_large = True
    fitting_bytes = size_bytes * allowed_ns // min(earlier_ns, round_ns)
    return max(size_bytes // 2, fitting_bytes - fitting_bytes // 8)
