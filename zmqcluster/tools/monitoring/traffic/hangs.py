"""Tells a call that hangs from one that is slow, and a publisher that has fallen silent from one that pauses.

A function may take as long as its caller is willing to wait, and as long as it usually does. So the *evidence* is:

    abandoned   its caller has timed out, withdrawn or gone, and the call is several times as old as recent ones
    unusual     it is far older than the longest call that has ended, and its caller, if any, has no timeout
    blocking    no call has ended yet, and others have long been waiting behind this one
    long        none of these, but it is the first call and has no timeout, or is unusual and delays nobody unduly

Only ``long`` is no proof: a healthy program causes it too.
"""

from math import inf

LONG = "long"

ABANDONED_S = 3.0
ABANDONED_FACTOR = 4  # of the recent mean
UNUSUAL_S = 10.0
UNUSUAL_FACTOR = 10  # of the longest call
BLOCKING_FACTOR = 3  # of the longest call, if messages wait behind it
PATIENT_S = 60.0  # where there is little evidence

STEADY_COUNT = 20  # fewer messages say nothing about a rate
STEADY_S = 2.0  # those of a shorter time are a burst
SILENT_S = 3.0
SILENT_FACTOR = 3  # of the longest pause


def evidence_of_hang(
    age_s: float, *, longest_s: float | None, waiting_count: int, left_s: float = inf, mean_s: float = 0.0
) -> str | None:
    """Return why a running call seems to hang, or None.

    Args:
        longest_s: of the calls that have ended; None if none has.
        left_s: until its caller's timeout.
        mean_s: of the recent calls.
    """
    if left_s <= 0:
        return "abandoned" if age_s >= max(ABANDONED_S, ABANDONED_FACTOR * mean_s) else None
    is_unusual = longest_s is not None and age_s >= max(UNUSUAL_S, UNUSUAL_FACTOR * longest_s)
    if left_s < inf:
        return LONG if is_unusual and age_s >= PATIENT_S else None
    if longest_s is not None:
        return "unusual" if is_unusual else None
    if age_s >= PATIENT_S and waiting_count > 0:
        return "blocking"
    return LONG if age_s >= UNUSUAL_S else None


def evidence_of_handler(age_s: float, longest_s: float | None, waiting_count: int) -> str | None:
    """The same for a handler. It has no caller, so what counts is whether messages wait behind it."""
    if waiting_count > 0 and longest_s is not None:
        return "unusual" if age_s >= max(UNUSUAL_S, BLOCKING_FACTOR * longest_s) else None
    evidence = evidence_of_hang(age_s, longest_s=longest_s, waiting_count=waiting_count)
    return LONG if evidence is not None and age_s < PATIENT_S else evidence


def evidence_of_stream(step_s: float, left_s: float) -> str | None:
    """The same for a stream whose current step has run for ``step_s``. ``left_s`` is negative once its reader has gone.

    Its server knows neither the reader's timeout nor the usual step. A reader may also leave during any step.
    """
    if left_s <= -UNUSUAL_S:
        return "abandoned"
    return LONG if step_s >= PATIENT_S else None


def has_fallen_silent(count: int, span_s: float, longest_pause_s: float, idle_s: float) -> bool:
    """Return whether ``count`` messages within ``span_s`` were steady, and the next is overdue after ``idle_s``."""
    was_steady = count >= STEADY_COUNT and span_s >= STEADY_S and longest_pause_s <= span_s / 2
    return was_steady and idle_s >= max(SILENT_S, SILENT_FACTOR * longest_pause_s)
