"""Reasons of ``NodeDown``. Source: the nodedown_reason of net_kernel:monitor_nodes."""

from typing import Final

CONNECTION_CLOSED: Final = "connection_closed"  # the connection broke, or the peer ended the session
DISCONNECT: Final = "disconnect"  # disconnect() was called on this node
SILENCE: Final = "silence"  # no heartbeat for Timing.silence_ms. OTP: net_tick_timeout
CUT_OFF: Final = "cut_off"  # no sign of life for Timing.unreachable_ms, though other nodes receive some
HUNG: Final = "hung"  # heartbeats come, but the loop is blocked for Timing.hung_ms. Source: heart of Erlang
LEFT: Final = "left"  # graceful shutdown
INCARNATION: Final = "incarnation"  # the peer was restarted before its failure was detected
PROTOCOL_ERROR: Final = "protocol_error"  # a gap in the sequence, a foreign epoch, or a frame that can't be decoded
UNREACHABLE: Final = "unreachable"  # no session was established; only for processes that called monitor_node
STOPPED: Final = "stopped"  # this node stops. OTP: net_kernel_terminated

# With these reasons the peer does not know that the session has ended, so it must be notified.
UNKNOWN_TO_PEER: Final = (SILENCE, CUT_OFF, HUNG, CONNECTION_CLOSED)
