"""Stored format of jobs.

    in the state      "zc.jobs": {id: JobRecord}                       the unfinished jobs, the oldest first
                      "zc.jobs.count": 12                              how many were started
                      "zc.jobs.ended": [generation, when it began]     see outcomes.py
                      "zc.timeouts": {"zc.jobs": (Unix time in ms, None)}
    "zc.jobs"         id "/"                 -> the arguments
                      id "/" name of a step  -> StepRecord
    "zc.jobs.ended"   generation (8 bytes) id -> Outcome

The first rows of a job are stored inline, in its record, while they fit INLINE_BYTES_MAX. So a small job writes,
reads and deletes no rows but its outcome.

The entry in "zc.timeouts" is no timeout, and never fires. It is the time of the first job, in a table from which 0.2
also takes the time to start a sleeping server.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from zmqcluster.core import decode
from zmqcluster.errors import DecodeError, EncodeError
from zmqcluster.native.codec import encode_noted

__all__ = [
    "COUNT",
    "ENDED",
    "INLINE_BYTES_MAX",
    "INLINE_JOBS_MAX",
    "JOBS",
    "VALUE_BYTES_MAX",
    "JobRecord",
    "Outcome",
    "Status",
    "StepRecord",
    "encode_bounded",
    "encode_name",
    "row_key",
    "row_range",
]

JOBS, COUNT, ENDED = "zc.jobs", "zc.jobs.count", "zc.jobs.ended"
VALUE_BYTES_MAX = 1024 * 1024  # of the arguments of a job, and of each result
# Each commit of a server writes its inline rows again, so they are few.
INLINE_BYTES_MAX = 384  # of one job
INLINE_JOBS_MAX = 4  # a server with more unfinished jobs adds none

Status = Literal["running", "sleeping", "interrupted", "waiting"]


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

    @classmethod
    def of(cls, entry: list[Any]) -> JobRecord:
        return cls(*entry[: len(cls._fields)])


class StepRecord(NamedTuple):
    """A finished step. ``value`` is its result, its error (saved_errors.py), or the time at which a sleep ends."""

    status: Literal["done", "failed", "sleep"]
    number: int  # in the order in which the steps of its job have ended
    fingerprint: int  # of its arguments
    at_ms: int
    value: bytes

    @classmethod
    def of(cls, row: bytes) -> StepRecord:
        """Raises DecodeError."""
        fields: Any = decode(row)
        if type(fields) is not tuple or tuple(map(type, fields[:5])) != (str, int, int, int, bytes):
            raise DecodeError(0, "a step of a job is malformed")
        return tuple.__new__(cls, fields[:5])


class Outcome(NamedTuple):
    """How a job has ended. ``value`` is its encoded result, or the class and the text of its error."""

    name: str
    status: Literal["done", "failed", "cancelled"]
    value: Any = None


def encode_name(step: str) -> bytes:
    return step.encode("utf-8", "surrogatepass")


def row_key(job_id: str, step: bytes = b"") -> bytes:
    return f"{job_id}/".encode() + step


def row_range(job_id: str) -> tuple[bytes, bytes]:
    """Return the first key of a job's rows, and the key after the last."""
    return row_key(job_id), f"{job_id}0".encode()


def encode_bounded(what: str, value: object) -> bytes:
    """Raises EncodeError, which names ``what``, for a value that cannot be stored or is too large."""
    try:
        encoded = encode_noted(value)[0]
    except EncodeError as error:
        raise EncodeError(error.path.replace("message", what, 1), error.problem) from None
    if len(encoded) > VALUE_BYTES_MAX:
        raise EncodeError(what, f"{len(encoded)} bytes are more than the limit of {VALUE_BYTES_MAX}")
    return encoded
