"""Return of a letter by somebody other than its receiver: an operator, or ``forget``."""

from __future__ import annotations

from zmqcluster.core import encode, failure_code
from zmqcluster.errors import CallRefused
from zmqcluster.otp.durable.letters.body import Body
from zmqcluster.stores.row_store import Letter

__all__ = ["is_returnable", "returned"]


def is_returnable(letter: Letter, body: Body) -> bool:
    """Whether a worker has sent the letter, and it is not itself an Undelivered."""
    return not (body.error or letter.sender.kind.startswith("zc."))


def returned(letter: Letter, body: Body, kind: str, text: str) -> Letter:
    """Return the Undelivered for a letter. It keeps the id, which is unique among all letters of the sender."""
    error = encode(failure_code(CallRefused(letter.to.name, kind, text), True))
    plain = Body(body.method, body.arguments, body.life)
    undelivered = plain.replace(error=error, format=body.format, trace=body.trace)
    return Letter(letter.sender, letter.id, letter.to, 0, undelivered.encoded())
