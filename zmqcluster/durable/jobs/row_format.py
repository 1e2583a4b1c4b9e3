"""The stored form of the rows of jobs: those of their arguments, steps and outcomes.

A step is a part of a job whose result is saved, a try is one call of a step's function, and an outcome is what remains
of a job that has ended. The rows are in two collections:

    "zc.jobs"         id "/"                 -> the arguments
                      id "/" name of a step  -> StepRecord
                      id "/" NUL status " " name of a step  -> StepRecord: its "signal", "tries" or "cancelled"
    "zc.jobs.ended"   generation (8 bytes) id -> Outcome

A row may have further fields from a later release, which are ignored. record.py has the record of a job, which holds
its first rows inline.
"""

from typing import Any, Literal, NamedTuple

from zmqcluster.core import decode
from zmqcluster.errors import ConfigError, DecodeError, EncodeError
from zmqcluster.native.codec import encode_stored

SLEEP, WAIT = -1, -2  # the fingerprints of steps that have no arguments

ID_LENGTH_MAX = 64
VALUE_BYTES_MAX = 1024 * 1024  # of the arguments of a job, and of each result
HAS_RUN = "The function has already run, and a retry runs it again. Return plain data, such as an id"


class StepRecord(NamedTuple):
    """The row of a step. Most are saved without the fields that have defaults.

    ``value`` is its result, its saved error, the deadline of a sleep or a wait, the value of a signal, its Tries, or
    for a cancelled step the number of the last end that its job had seen.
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
    # The further fingerprints: see fingerprints.py. Each is 0 if there is none.
    full_fingerprint: int = 0  # also of the arguments that ``fingerprint`` leaves out
    declared_fingerprint: int = 0  # in its place, if it leaves out an undeclared class
    callee_fingerprint: int = 0  # of the worker or the object whose method it has called
    mark: int = 0  # of the release that has saved a sequential or gathered step: see replay.py
    changes: bytes = b""  # that it has made to its arguments: see changed_arguments.py

    @property
    def has_ended(self) -> bool:
        return self.phase == "ended" or self.status in ("done", "failed")

    def follows(self, number: int) -> bool:
        """Return whether the job had seen the end of the step with that number when it asked for this step."""
        return self.number > number if self.seen < 0 else self.seen >= number

    @classmethod
    def of(cls, row: bytes) -> StepRecord:
        """Decode a row. Raises DecodeError."""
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


class Outcome(NamedTuple):
    """How a job has ended. ``value`` is its encoded result, or the class and the text of its error.

    Release 0.3 writes and reads only the first three fields. Times are Unix times.
    """

    name: str
    status: Literal["done", "failed", "cancelled"]
    value: Any = None
    started_ms: int = 0
    ended_ms: int | None = None
    attempts_count: int = 0
    last_error: tuple[Any, ...] | None = None  # the fields of a LastError
    title: str = ""  # the name under which people see the job, if that is not ``name``

    @classmethod
    def of(cls, row: bytes) -> Outcome:
        """Decode a row. Raises DecodeError."""
        fields: Any = decode(row)
        return cls(*fields[: len(cls._fields)])


# --- the names, keys and values of rows


def encode_name(step: str) -> bytes:
    return step.encode("utf-8", "surrogatepass")


def decode_name(step: bytes) -> str:
    return step.decode("utf-8", "surrogatepass")


def row_name(status: str, step: str) -> str:
    """Return the name of a further row of a step."""
    return f"\0{status} {step}"


def step_name(name: str, record: StepRecord) -> str:
    """Return the step of the row ``name``."""
    return name.removeprefix(row_name(record.status, ""))


def is_job_id(text: str) -> bool:
    """Return whether a row may have this text as its key."""
    return len(text) <= ID_LENGTH_MAX and text.isascii()


def check_id(job_id: object) -> None:
    """Raise ConfigError unless this can be the id of a job."""
    if not isinstance(job_id, str):
        raise ConfigError(f"a job is named by the id that start() has returned, a str, not {job_id!r:.80}")


def row_key(job_id: str, step: bytes = b"") -> bytes:
    return f"{job_id}/".encode() + step


def row_range(job_id: str) -> tuple[bytes, bytes]:
    """Return the first key of a job's rows, and the key after the last."""
    return row_key(job_id), f"{job_id}0".encode()


def encode_bounded(what: str, name: str, value: object) -> bytes:
    """Encode a value for a row. If that fails or it is too large, the EncodeError calls it ``what.format(name)``."""
    try:
        encoded = encode_stored(value)[0]
    except EncodeError as error:
        raise EncodeError(error.path.replace("message", what.format(name), 1), error.problem) from None
    if len(encoded) > VALUE_BYTES_MAX:
        raise EncodeError(what.format(name), f"{len(encoded)} bytes are more than the limit of {VALUE_BYTES_MAX}")
    return encoded


def encode_result(what: str, name: str, result: object) -> bytes:
    """As ``encode_bounded``, for the result of a step or a job. The error says that its effects have happened."""
    try:
        return encode_bounded(what, name, result)
    except EncodeError as error:
        error.with_details(consequence=HAS_RUN)
        raise
