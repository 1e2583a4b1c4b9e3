"""Stored format of jobs.

    in the state      "zc.jobs": {id: JobRecord}                       the unfinished jobs, the oldest first
                      "zc.jobs.count": 12                              how many were started
                      "zc.jobs.ended": [generation, when it began]     see outcomes.py
                      "zc.jobs.failed": {method: how many are kept}
                      "zc.jobs.failures": 3                            how often a job has failed
                      "zc.timeouts": {"zc.jobs": (Unix time in ms, None)}
    "zc.jobs"         id "/"                 -> the arguments
                      id "/" name of a step  -> StepRecord
                      id "/" NUL status " " name of a step  -> StepRecord: its "signal", "tries" or "cancelled"
    "zc.jobs.failed"  id -> FailedJob                                  its rows in "zc.jobs" stay
    "zc.jobs.ended"   generation (8 bytes) id -> Outcome

The first rows of a job are stored inline, in its record, while they fit INLINE_BYTES_MAX. So a small job writes,
reads and deletes no rows but its outcome.

A release keeps the fields that it does not know.

The entry in "zc.timeouts" is no timeout, and never fires. It is the time of the first job. Release 0.3 does not read
"zc.jobs" for the time to start a sleeping server, so without that entry its edits of a state would lose the time.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from zmqcluster.core import decode
from zmqcluster.errors import DecodeError, EncodeError
from zmqcluster.native.codec import encode_noted

__all__ = [
    "ACCEPTED",
    "COUNT",
    "ENDED",
    "ERRORS",
    "FAILED",
    "FAILURES",
    "FIRST_RUNS",
    "HELD_AT",
    "INLINE_BYTES_MAX",
    "INLINE_JOBS_MAX",
    "JOBS",
    "NAME_LENGTH_MAX",
    "NEVER_MS",
    "PERMITS",
    "REPEATS",
    "RETRYING",
    "SIGNALS",
    "SLEEP",
    "TRACE",
    "UNRECEIVED",
    "VALUE_BYTES_MAX",
    "WAIT",
    "WAITERS",
    "FailedJob",
    "JobRecord",
    "Outcome",
    "Status",
    "StepRecord",
    "Tries",
    "encode_bounded",
    "encode_name",
    "is_job_id",
    "row_key",
    "row_name",
    "row_range",
    "signal_of",
    "step_name",
    "wait_name",
]

JOBS, COUNT, ENDED, FAILED = "zc.jobs", "zc.jobs.count", "zc.jobs.ended", "zc.jobs.failed"
FAILURES = "zc.jobs.failures"
NAME_LENGTH_MAX, ID_LENGTH_MAX = 200, 64
SLEEP, WAIT = -1, -2  # in place of a fingerprint
NEVER_MS = 1 << 49  # the deadline of a wait without a timeout
VALUE_BYTES_MAX = 1024 * 1024  # of the arguments of a job, and of each result
# Each commit of a server writes its inline rows again, so they are few.
INLINE_BYTES_MAX = 384  # of one job
INLINE_JOBS_MAX = 4  # a server with more unfinished jobs adds none

# The details of a job.
SIGNALS = "signals"  # see signals.py
PERMITS = "permits"  # see permits/records.py
UNRECEIVED = "unreceived"  # [the waits that have a signal, and whose end is not saved]
RETRYING = "retrying"  # [the step that has failed last, *its Tries]
HELD_AT = "held_at"  # its highest number when it was held, until it makes progress
ACCEPTED = "accepted"  # up to this number, steps need not fit the code
REPEATS = "repeats"  # {encoded name of a step: how often a retry has repeated it on purpose}
FIRST_RUNS = "first_runs"  # {encoded name of a step that a retry has removed: Unix time in ms of its first try}
WAITERS = "waiters"  # [[kind, key, id]] of the jobs that wait for its result: see waiters.py
ERRORS = "errors"  # [[Unix time in ms, class, text]] of its failures before a retry
TRACE = "trace"  # of the handler that has started it: see ../tracing.py

Status = Literal["running", "sleeping", "suspended", "interrupted", "waiting"]


class JobRecord(NamedTuple):
    """An unfinished job. It is saved as a list, to which a later release may add."""

    name: str
    status: Status
    attempt: int
    started_ms: int
    wake_ms: int  # when it is due; for a running job that is in the past
    losses: int = 0  # attempts that were lost since it has last finished a step
    problem: str = ""  # why it waits
    inline: dict[bytes, bytes] | None = None  # its first rows, by the encoded name of their step
    room_bytes: int = -1  # left for these; negative: the later ones are in the store's table
    holds: int = 0  # how often it was held for a release since it has last finished a step
    details: dict[str, Any] | None = None

    @classmethod
    def of(cls, entry: list[Any]) -> JobRecord:
        return cls(*entry[: len(cls._fields)])


class StepRecord(NamedTuple):
    """A step. Most are saved without the fields that have defaults.

    ``value`` is its result, its error (saved_errors/), the deadline of a sleep or a wait, the value of a signal, its
    Tries, or for a cancelled one the number of the last end that its job had seen.
    """

    status: Literal["done", "failed", "sleep", "wait", "signal", "tries", "cancelled"]
    number: int  # in the order in which the steps of its job have ended
    fingerprint: int  # of its arguments
    at_ms: int
    value: bytes
    phase: Literal["", "open", "ended"] = ""
    after: str = ""  # the last step that the job had asked for when this one ended; "" if it was alone
    lag_ms: int = 0  # how long the job may take to ask for both, or to cancel this one
    seen: int = -1  # the number of the last end that the job had seen when it asked
    expired: tuple[bool, ...] = ()  # of a cancelled one: which of the asyncio timeouts around it had expired
    trace: str = ""  # of the sender of a signal

    @property
    def has_ended(self) -> bool:
        return self.phase == "ended" or self.status in ("done", "failed")

    def follows(self, number: int) -> bool:
        """Whether the job had seen that end when it asked for this step."""
        return self.number > number if self.seen < 0 else self.seen >= number

    @classmethod
    def of(cls, row: bytes) -> StepRecord:
        """Raises DecodeError."""
        fields: Any = decode(row)
        if type(fields) is not tuple or tuple(map(type, fields[:5])) != (str, int, int, int, bytes):
            raise DecodeError(0, "a step of a job is malformed")
        return cls(*fields[: len(cls._fields)])


class Tries(NamedTuple):
    """The failed tries of a step that is retried, and the last error. Times are Unix times."""

    failed_count: int
    retry_ms: int
    first_ms: int
    error_type: str
    text: str

    @classmethod
    def of(cls, record: StepRecord) -> Tries:
        fields: Any = decode(record.value)
        return cls(*fields[: len(cls._fields)])


class FailedJob(NamedTuple):
    """A job that has failed. ``steps`` are the encoded names of those whose exceptions have ended it."""

    record: JobRecord
    failed_ms: int
    error_type: str
    text: str
    steps: list[bytes]
    tries_count: int  # of the first of them
    number: int = 0  # among the failures of its server
    reaction: bytes = b""  # the first step that it has begun while it handled an error of its own code

    @classmethod
    def of(cls, row: bytes) -> FailedJob:
        fields: Any = decode(row)
        return cls(JobRecord.of(fields[0]), *fields[1 : len(cls._fields)])

    @property
    def step_names(self) -> list[str]:
        return [each.decode("utf-8", "surrogatepass") for each in self.steps]


class Outcome(NamedTuple):
    """How a job has ended. ``value`` is its encoded result, or the class and the text of its error."""

    name: str
    status: Literal["done", "failed", "cancelled"]
    value: Any = None


def encode_name(step: str) -> bytes:
    return step.encode("utf-8", "surrogatepass")


def row_name(status: str, step: str) -> str:
    """Return the name of a further row of a step."""
    return f"\0{status} {step}"


def step_name(name: str, record: StepRecord) -> str:
    """Return the step of the row ``name``."""
    return name.removeprefix(row_name(record.status, ""))


def wait_name(signal: str, number: int) -> str:
    """Return the step that is a job's first, second or later wait for a signal."""
    return f"{signal} (wait {number})"


def signal_of(step: str) -> tuple[str, int]:
    """Return what ``wait_name`` was given."""
    signal, _, number = step.removesuffix(")").rpartition(" (wait ")
    return signal, int(number)


def is_job_id(text: str) -> bool:
    """Whether a row may have it as its key."""
    return len(text) <= ID_LENGTH_MAX and text.isascii()


def row_key(job_id: str, step: bytes = b"") -> bytes:
    return f"{job_id}/".encode() + step


def row_range(job_id: str) -> tuple[bytes, bytes]:
    """Return the first key of a job's rows, and the key after the last."""
    return row_key(job_id), f"{job_id}0".encode()


def encode_bounded(what: str, name: str, value: object) -> bytes:
    """Raises EncodeError, which says ``what.format(name)``, for a value that cannot be stored or is too large."""
    try:
        encoded = encode_noted(value)[0]
    except EncodeError as error:
        raise EncodeError(error.path.replace("message", what.format(name), 1), error.problem) from None
    if len(encoded) > VALUE_BYTES_MAX:
        raise EncodeError(what.format(name), f"{len(encoded)} bytes are more than the limit of {VALUE_BYTES_MAX}")
    return encoded
