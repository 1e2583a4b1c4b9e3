"""A stored letter for people to read, without the classes of the program."""

from contextlib import suppress
from typing import Any

from zmqcluster.durable.alarms.schedule import time_of
from zmqcluster.durable.mail.letter import body_of, describe, short_id
from zmqcluster.errors import DecodeError
from zmqcluster.stores.row_store import Letter
from zmqcluster.tools.monitoring.readable_state import readable_value, shown


def readable_letter(letter: Letter, now_ms: int) -> dict[str, Any]:
    """Return ``values_of_letter`` as values of JSON."""
    return {name: shown(value) for name, value in values_of_letter(letter, now_ms).items()}


def values_of_letter(letter: Letter, now_ms: int) -> dict[str, Any]:
    """Return the fields of a letter. ``arguments`` and ``keywords`` are None if it is malformed."""
    found, sender = describe(letter), letter.sender
    arguments = keywords = None
    with suppress(DecodeError, TypeError, ValueError):  # its problem says so
        arguments, keywords, *_ = readable_value(body_of(letter).arguments)
    is_delayed = found.status == "pending" and (letter.due_ms or 0) > now_ms
    return {
        "id": short_id(letter),
        "status": "delayed" if is_delayed else found.status,
        "sender": None if sender.kind.startswith("zc.") else {"kind": sender.kind, "name": sender.name},
        "method": found.method,
        "arguments": arguments,
        "keywords": keywords,
        "is_undelivered": found.is_undelivered,
        "due": _time(found.sent_ms),
        "attempts": found.attempts,
        "retry": _time(found.retry_ms) if found.retry_ms else None,
        "problem": found.problem,
    }


def _time(unix_ms: int) -> str:
    try:
        return time_of(unix_ms).strftime("%Y-%m-%dT%H:%M:%SZ")
    except OverflowError:
        return f"{unix_ms} ms"
