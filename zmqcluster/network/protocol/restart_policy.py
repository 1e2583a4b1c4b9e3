"""Restart policy of supervised children in the cluster: the restart types of OTP, and a limit for each child.

    ended with              permanent   transient   temporary
    Normal, Shutdown(...)   restart     -           -
    any other reason        restart     restart     -

After more than ``max_restarts`` within ``max_restarts_ms`` the child has failed, and the others keep running. Source:
OTP supervisor, where the limit counts for all children, and one bad child ends all others (erlang/otp#6123).

Some restarts count towards no limit, under any kind of supervisor: see ``counts_towards_limit``.

A failed start is handled differently, because its cause is often the node, or a service that went down with a lost
node: a class that is not imported there, a disk, a database. Each node tries once, then one node after each pause. The
pauses grow after ``max_restarts`` of them.
"""

from zmqcluster.exits import Crashed, Shutdown, Superseded, is_expected
from zmqcluster.native.timer_failed import TimerFailed

GAVE_UP = Shutdown("reached_max_restart_intensity")  # the exit reason of a supervisor after too many restarts

PERMANENT = "permanent"
TRANSIENT = "transient"
TEMPORARY = "temporary"

PAUSE_MS_MIN = 10
PAUSE_MS_MAX = 30_000  # longest backoff, so a recovered service is noticed soon; a longer first pause is not reduced
PAUSE_DOUBLINGS_MAX = 12  # PAUSE_MS_MIN reaches PAUSE_MS_MAX with these
assert PAUSE_MS_MIN << PAUSE_DOUBLINGS_MAX >= PAUSE_MS_MAX

IGNORED = "ignore"  # the reason if ``init`` returned Ignore(); the start is not repeated

# By restart type, and by whether the exit reason was expected.
RESTARTS = {
    PERMANENT: {True: True, False: True},
    TRANSIENT: {True: False, False: True},
    TEMPORARY: {True: False, False: False},
}


def restarts(restart: str, reason: object) -> bool:
    """Whether a child of the type ``restart`` starts again after it ended with ``reason``."""
    return RESTARTS[restart][is_expected(reason)]


def is_crash_by_message(reason: object) -> bool:
    """Whether a message of a Bus has crashed a server, and any number of restarts after such crashes is harmless."""
    return isinstance(reason, Crashed) and reason.bus_handler is not None


def counts_towards_limit(reason: object, max_restarts: int) -> bool:
    """Whether the restart after an exit with ``reason`` counts towards ``max_restarts``.

    A partition may make many durable servers stale at once, and the retries of an alarm have their own backoff. Bad
    messages must not end a program, unless it allows no restart at all.
    """
    if isinstance(reason, Superseded | TimerFailed):
        return False
    return max_restarts == 0 or not is_crash_by_message(reason)


def pause_ms(number: int, max_restarts: int, max_restarts_ms: int) -> int:
    """Return the length of pause ``number``, counted from 1, after the start has failed on every node.

    The first ``max_restarts`` pauses take half of ``max_restarts_ms`` in all; then each is twice as long as the last.
    """
    first_ms = max(max_restarts_ms // (2 * max(max_restarts, 1)), PAUSE_MS_MIN)
    doublings = min(max(number - max_restarts, 0), PAUSE_DOUBLINGS_MAX)
    return max(first_ms, min(first_ms << doublings, PAUSE_MS_MAX))


def with_restart(restarted_ms: tuple[int, ...], now_ms: int, max_restarts_ms: int) -> tuple[int, ...]:
    """Return the times of the restarts that count, with one that happens now."""
    return (*(each_ms for each_ms in restarted_ms if each_ms > now_ms - max_restarts_ms), now_ms)
