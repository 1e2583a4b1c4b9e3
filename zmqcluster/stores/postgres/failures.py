"""Failures of a transaction, by what a retry can achieve.

    Rejected      the server would refuse it again
    Unfinished    it was cancelled or cut off: either the server has an outage, or this request is at fault
    OSError       an outage, even if small requests still succeed, as on a full disk

A node tells the two causes of ``Unfinished`` apart with a probe, see durable/commit/store_requests.py.
"""

LOCK_TIMEOUT, READ_ONLY = "55P03", "25006"
QUERY_CANCELED = "57014"  # as by statement_timeout
# SQLSTATEs and their classes: logins, a full disk, too many connections, I/O, the configuration, a dropped table.
OUTAGES = ("28", "53100", "53300", "58", "F0", "42P01")
# Connections, the timeouts of a transaction, deadlocks, memory, a lock, statement_timeout and operators.
INTERRUPTIONS = ("08", "25P03", "25P04", "40", "53", LOCK_TIMEOUT, "57")


class Rejected(Exception):
    """The server has rolled the transaction back, and would do so again. The connection remains usable."""

    def __init__(self, message: str, sqlstate: str) -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


class RolledBack(OSError):
    """An outage in which the server has refused a statement, so the transaction was not committed."""

    def __init__(self, message: object, sqlstate: str = "") -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


class Unfinished(TimeoutError):
    """The transaction was cancelled, or its answer is lost. It may have been committed."""

    def __init__(self, message: str, sqlstate: str = "") -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


def error_for(message: str, sqlstate: str, *, ends_session: bool = False) -> OSError | Rejected:
    """Return the exception for an error of the server. One of libpq has no ``sqlstate``."""
    if sqlstate == READ_ONLY:
        return RolledBack(f"{message}: is it a standby, or default_transaction_read_only set?")
    if sqlstate.startswith(OUTAGES):
        return OSError(message) if ends_session else RolledBack(message)
    if not sqlstate or sqlstate.startswith(INTERRUPTIONS):
        return Unfinished(message, sqlstate)
    return Rejected(message, sqlstate)
