"""Stored letters as an operator sees and retries them. Nothing here needs a node, or the classes of the program."""

from __future__ import annotations

from hashlib import blake2b
from typing import NamedTuple

from zmqcluster.core import encode
from zmqcluster.errors import DecodeError
from zmqcluster.native.brief_text import brief_call
from zmqcluster.otp.durable.letters.body import body_of, time_of, with_body
from zmqcluster.stores.row_store import Letter

__all__ = ["Description", "describe", "retried", "short_id"]


class Description(NamedTuple):
    """``method`` and ``call`` are empty if the body is malformed. The texts are the user's, and are not escaped."""

    status: str  # "parked", "retrying", "waiting" (for a release that can handle it), or "pending" until ``due_ms``
    method: str
    call: str  # such as "credit(5)"; "credit(...)" if this program lacks the class of an argument
    is_undelivered: bool  # it returns that call to the worker that has sent it
    sent_ms: int  # of a delayed letter: when it is due
    attempts: int
    retry_ms: int  # 0: no retry is scheduled
    problem: str


def describe(letter: Letter) -> Description:
    """Return what a letter asks for, and why it has not been handled. Never raises."""
    is_parked = letter.due_ms is None
    try:
        body = body_of(letter)
    except DecodeError as error:
        return Description("parked" if is_parked else "waiting", "", "", False, time_of(letter), 0, 0, str(error))
    try:
        call = brief_call(body.method, *body.decoded_arguments())
    except DecodeError:
        call = f"{body.method}(...)"
    status = "parked" if is_parked else "retrying" if body.retry_ms else "waiting" if body.problem else "pending"
    return Description(
        status, body.method, call, bool(body.error), time_of(letter), body.attempts, body.retry_ms, body.problem
    )


def short_id(letter: Letter) -> str:
    """Return the name of a letter on the command line. It is the same in each store."""
    return blake2b(encode([*letter.to, letter.id]), digest_size=6).hexdigest()


def retried(letter: Letter) -> Letter:
    """Return the replacement that is due now, with all its attempts. An ``Undelivered`` then reaches any life."""
    try:
        body = body_of(letter)
    except DecodeError:
        return letter._replace(due_ms=0)
    life = 0 if body.error else body.life
    return with_body(letter, body.replace(life=life, attempts=0, is_running=False, retry_ms=0, problem=""))
