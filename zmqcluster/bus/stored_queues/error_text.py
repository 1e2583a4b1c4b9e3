"""The text that a failed attempt leaves in the store, for the person who examines a dead letter."""

import re
import traceback
from collections.abc import Iterator

from zmqcluster.bus.handlers.runner import ServerFailure
from zmqcluster.bus.stored_queues.poison import LOST_LEASE
from zmqcluster.errors import RemoteExit, ServerExited
from zmqcluster.exits import Crashed
from zmqcluster.otp.server.handler_calls import TRACE_ATTRIBUTE

ERROR_LENGTH_MAX = 8_000
CAUSED = "\n\nThe above exception, in another process, was the direct cause of the following exception:\n\n"
# The attempt has outlasted ``timeout_s``, or a call that it has made is without a reply.
UNANSWERED = re.compile(
    r"^(TimeoutError: .* has not returned within |\S*CallTimeout: |\S*ServerFailure: \S+ has not replied)", re.MULTILINE
)


def may_take_effect(text: str) -> bool:
    """Return whether a thread, a server or a silent consumer may still be running the attempt with this error."""
    return bool(LOST_LEASE.match(text) or UNANSWERED.search(text))


def traceback_of(error: BaseException) -> str:
    """Return the traceback, after those of the servers and services in which the error has its origin."""
    foreign = [trace.rstrip() for each in _with_causes(error) if (trace := _foreign_trace(each))]
    has_only_our_frames = bool(foreign) and isinstance(error, ServerFailure)
    own = "".join(traceback.format_exception_only(error) if has_only_our_frames else traceback.format_exception(error))
    return CAUSED.join([*(each for each in reversed(foreign) if each not in own), own.rstrip()])


def _with_causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ if error.__suppress_context__ else error.__context__


def _foreign_trace(error: BaseException) -> str:
    if isinstance(error, ServerExited | RemoteExit) and isinstance(error.reason, Crashed):
        return error.reason.trace
    return str(vars(error).get(TRACE_ATTRIBUTE, ""))  # a RemoteError shows its trace itself


def storable(text: str) -> str:
    """Shorten the text, and escape what a database would refuse."""
    if len(text) > ERROR_LENGTH_MAX:
        text = f"{text[: ERROR_LENGTH_MAX // 2]}\n...\n{text[-ERROR_LENGTH_MAX // 2 :]}"
    return text.replace("\0", "\\x00").encode(errors="backslashreplace").decode()
