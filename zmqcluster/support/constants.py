"""Limits and sizes of the package, each with its unit and its reason.

The assertions at the end say how they depend on each other.
"""

VERSION = "0.11.0"  # the only place: pyproject.toml reads it

# --- names and addresses
DEFAULT_PORT = 7100  # for names without a port; below the ephemeral range, where a DEALER could connect to itself
ACCEPTED = "accepted://"  # in place of an endpoint: the connection on which the peer's HELLO came
SERVICES_PREFIX = "$services:"  # of the scope of groups in which a Bus has its services
NODE_NAME_BYTES_MAX = 255  # gossip frames have one byte for the length

# --- scheduling (docs/internals/decisions: turn length against timer lateness)
TURN_NS_MAX = 200_000  # the run queue yields to the loop after this; under a flood, timers are a few turns late
LONG_TURN_NS_MAX = 5 * TURN_NS_MAX  # hard limit for a turn, however long the loop's other callbacks took
TURNS_MAX = 8  # consecutive turns before the loop reads its sockets and fires its timers
TASK_TURN_S = 0.002  # a task that publishes or reads on a Bus, and never has to wait, yields after this time
BATCH_NS_MAX = 3 * TURN_NS_MAX  # time limit for reading peers' frames; a frame may hold a thousand messages
BUSY_POLL_NS = 250_000  # busy poll for a reply; about the round trip of a call within a host whose threads sleep
POLL_CALLS = 10  # a batch of this many calls starts a busy poll too, of BUSY_POLL_NS per this many calls
POLLS_MAX = 4  # the longest poll, in units of BUSY_POLL_NS. A poll that overruns by this much was preempted
REST_POLLS = 400  # pause after a preempted poll, in units of BUSY_POLL_NS: about thirty time slices
SKIPPED_POLLS_MAX = 1_024  # polls skipped after one without a reply: a distant or slow peer costs 0.25 us per call
SERVER_MESSAGES_MAX = 64  # messages that one server handles before the next process runs
RECEIVES_MAX = 256  # receives of one coroutine before the next process runs
NOTICES_MAX = 256  # callers, links or monitors notified in one step when a process exits or a connection ends
CALL_METHODS_MAX = 1_000  # methods whose calls are counted separately; further ones share one counter
CLEANUP_S_MAX = 5.0  # time for ``finally`` and ``__aexit__`` after an exit signal, unless a parent sets another

# --- back pressure of mailboxes
MAILBOX_BYTES_MAX = 112 * 1024 * 1024  # default for all mailboxes of a node: about a million small messages
SUBSCRIBER_PERCENT = 60  # of that, at which a subscriber loses messages: 200,000 of 350 bytes by default
BACKLOG_BYTES_MIN = 2 * 1024  # a smaller mailbox is not counted, because its process takes about as much
SAMPLE_BYTES = 128 * 1024  # bytes of messages between two whose size is measured
SAMPLE_INTERVAL_MAX = 2_039  # messages; a prime, so that no regular pattern of messages hides from the samples
SENDER_PAUSE_NS_MAX = 1_000_000_000  # longest pause for a full mailbox; a paused server still replies in time
PRESSURE_POLL_S = 0.01  # interval between checks of the full mailboxes

# --- values on the wire
DEPTH_MAX = 128  # nesting of a message
MESSAGE_BYTES_MAX = 128 * 1024 * 1024
HUGE_BROADCAST_BYTES = 16 * 1024 * 1024  # a queue does not count its newest one above this, which alone could fill it
LARGE_STATE_BYTES = 64 * 1024  # a larger durable state gets a warning, because each change writes all of it
STATE_BYTES_MAX = 16 * 1024 * 1024  # limit for one durable state; a transaction holds those of all servers of a node
COMMIT_BYTES_MAX = 128 * 1024 * 1024  # what one handler adds beside its state: rows, letters and the starts of jobs
CONTROL_BYTES_MAX = 16 * 1024  # HELLO and the other control frames

# --- functions run for other nodes
REMOTE_CALLS_MAX = 10_000  # concurrent remote calls; each is a process of about 2 KB plus its arguments

# --- connections to peers
FRAME_BYTES_FLUSH = 64 * 1024  # a batch of this length is sent at once, a shorter one at the end of the turn
FRAME_BYTES_FIRST = 2 * 1024  # the same for a peer that has acknowledged all
EARLY_FRAME_BYTES = 16 * 1024  # the same for the beginning of a task's burst of messages
PAYLOADS_BYTES_FLUSH = 512 * 1024  # the same for payloads (half over tcp), because each frame wakes four threads
PAYLOAD_BYTES = 4 * 1024  # an envelope of this size counts as a payload; a frame of those is quick to handle
LONG_ENVELOPE_BYTES = 128 * 1024  # a longer envelope is sent in parts, between the envelopes of other senders
PART_BYTES_MAX = 256 * 1024  # over tcp: longer ones gain little, and delay the messages of other senders
IPC_SEND_BUFFER_BYTES = 1024 * 1024  # with Linux's default of 208 KiB, long messages take up to twice as long
WINDOW_BYTES_MAX = 8 * 1024 * 1024  # sent and not yet acknowledged
WINDOW_BYTES_MIN = 128 * 1024  # 50 ms at 20 Mbit/s
ACK_BYTES = 64 * 1024  # received bytes after which an acknowledgement is sent, if no other frame carried it
QUEUE_DELAY_NS = 50_000_000  # the window shrinks when acknowledgements exceed the minimum round trip by this much
RTT_PROBE_NS = 30_000_000_000  # interval between measurements of the minimum round-trip time
BUSY_BYTES = 1024 * 1024  # a sender is paused when more is queued for a peer. Source: Erlang, dist_buf_busy_limit
BUFFER_BYTES_MAX = 32 * 1024 * 1024  # limit for a peer that reads nothing or is not yet up; then send raises LinkBusy
REPLIES_BYTES_MAX = 2 * MESSAGE_BYTES_MAX  # queued for a peer; above it even the reply to a call that ran is dropped
INTERNAL_BYTES_MAX = 16 * 1024 * 1024  # unsent messages of our own processes; then those that can wait for room do
UNACKED_MESSAGES_MAX = 2**20  # the same for tiny messages, which take about MAILBOX_BYTES_MAX once the peer has them
SETUP_MS_MAX = 7_000  # for a handshake. Source: OTP net_setuptime

assert ACK_BYTES <= FRAME_BYTES_FLUSH < WINDOW_BYTES_MIN < WINDOW_BYTES_MAX < BUFFER_BYTES_MAX
assert 2 * BUFFER_BYTES_MAX + MESSAGE_BYTES_MAX < REPLIES_BYTES_MAX  # calls are refused before replies are dropped
assert ACK_BYTES < WINDOW_BYTES_MIN and BUSY_BYTES < BUFFER_BYTES_MAX
assert CONTROL_BYTES_MAX < FRAME_BYTES_FLUSH < PAYLOADS_BYTES_FLUSH

MASK = "**********"  # shown in place of a secret
INSPECTOR_NAME = "zmqcluster.inspector"

# --- defaults of a Bus, which it needs before it has imported their features
REQUEST_TIMEOUT_S = 5.0
REPLAY_S = 10.0

# --- stored queues
ENQUEUE_TIMEOUT_S = 30.0  # by default; a failover of PostgreSQL usually takes less
ENQUEUE_KEEP_S = 86_400.0
QUEUE_COUNT_MAX = 100_000  # the tools count the messages of a stored queue only so far
