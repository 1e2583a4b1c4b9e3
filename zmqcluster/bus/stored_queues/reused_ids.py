"""Decides whether a message that the store has dropped, because its id was in use, is a duplicate or an error.

    the caller may be running again           a duplicate, because a rerun may compute another value
    the earlier message was cancelled         KeyReused
    the values are equal                      a duplicate
    otherwise                                 KeyReused

It runs in the caller of ``enqueue``, whose context says what it is handling, and which may run the code of its classes.
"""

from __future__ import annotations

from contextlib import suppress
from contextvars import copy_context
from datetime import UTC, datetime
from typing import Any

from zmqcluster.bus.message import HANDLED_MESSAGE
from zmqcluster.bus.stored_queues.group_commit import PendingMessages
from zmqcluster.bus.values import encode_value
from zmqcluster.core import split_enum_values
from zmqcluster.errors import DecodeError, EncodeError, KeyReused
from zmqcluster.native.shapes.model_shape import UNSET
from zmqcluster.native.shapes.record_fields import has_fields, record_fields
from zmqcluster.runtime.computing import NamedWork
from zmqcluster.stores.queues.appending import EarlierMessage
from zmqcluster.stores.queues.records import NewMessage
from zmqcluster.values.plain import Encoded, SentMember, SentObject, bare_name, opened, plain

__all__ = ["error_of_many", "has_equal_value", "raise_for_reused_id", "reused_ids"]

OTHER_VALUE = "has another value"
CANCELLED = "was cancelled, purged or dropped"
OF_ONE = (
    "enqueue has not stored the message {id!r} of the topic {topic!r}, because an earlier message with that id "
    "{problem}. An id stays in use while its message is retained, so give this message a new id"
)
OF_MANY = (
    "enqueue_many has not stored {count:,} of its {total:,} messages of the topic {topic!r}, because their ids are in "
    "use. For example, an earlier message with the id {id!r} {problem}. All other messages are stored. Give new ids "
    "to the messages that error.ids lists"
)


def raise_for_reused_id(chunk: PendingMessages) -> None:
    """``chunk`` is that of one ``enqueue``."""
    for message_id, problem in reused_ids(chunk):
        explanation = OF_ONE.format(id=message_id, topic=chunk.topic, problem=problem)
        raise KeyReused(message_id, None).with_details(ids=(message_id,), explanation=explanation)


def error_of_many(topic: str, reused: list[tuple[str, str]], total_count: int) -> KeyReused:
    first_id, problem = reused[0]
    explanation = OF_MANY.format(count=len(reused), total=total_count, topic=topic, id=first_id, problem=problem)
    return KeyReused(first_id, None).with_details(ids=tuple(each for each, _ in reused), explanation=explanation)


def reused_ids(chunk: PendingMessages) -> list[tuple[str, str]]:
    """Return the id of each dropped message that is no duplicate, and what is wrong with the earlier message."""
    if not chunk.dropped or _is_in_repeated_step():
        return []
    reused = []
    for message, earlier in chunk.dropped:
        if _follows_handled_message(message, earlier):
            continue
        if earlier.is_cancelled:
            reused.append((message.id, CANCELLED))
        elif earlier.value is None or not has_equal_value(earlier.value, message.value):
            reused.append((message.id, OTHER_VALUE))
    return reused


def _is_in_repeated_step() -> bool:
    return any(isinstance(each, NamedWork) and each.runs_again for each in copy_context().values())


def _follows_handled_message(message: NewMessage, earlier: EarlierMessage) -> bool:
    """Return whether a handler passes on the id of its message, so that an earlier attempt may have done the same."""
    handled = HANDLED_MESSAGE.get()
    if handled is None or handled.id != message.id:
        return False
    is_handled_message_itself = handled.topic == message.topic and handled.time_s == earlier.time_ms / 1000
    return not is_handled_message_itself


def has_equal_value(stored: bytes, given: bytes) -> bool:
    """Compare two encoded values. Their bytes differ for ``1`` and ``1.0``, or after a class has moved."""
    try:
        if _are_equal(Encoded(stored), Encoded(given)):
            return True
        # Its classes may have gained fields with defaults.
        _, with_new_fields = split_enum_values(encode_value(plain(Encoded(stored))))
        return with_new_fields != stored and _are_equal(Encoded(with_new_fields), Encoded(given))
    except (DecodeError, EncodeError):  # the classes of this program refuse the stored value
        return False


def _are_equal(one: Encoded, other: Encoded) -> bool:
    """Use ``==``, and then compare the parts, because it fails for NaN, arrays and classes without ``__eq__``."""
    if one.content == other.content:
        return True
    given = plain(other)
    with suppress(Exception):  # as from an array within a container, or a signalling NaN
        if _compares_equal(plain(one), given):
            return True
    one_parts, other_parts = _parts_of(one, type(given)), _parts_of(other, type(given))
    if not one_parts or type(opened(one)) is not type(opened(other)) or one_parts.keys() != other_parts.keys():
        return False
    return all(_are_equal(part, other_parts[place]) for place, part in one_parts.items())


def _compares_equal(one: Any, other: Any) -> bool:
    if isinstance(one, datetime) and isinstance(other, datetime) and one.tzinfo and other.tzinfo:
        return one.astimezone(UTC) == other.astimezone(UTC)  # == is wrong in the hour that a zone repeats
    if isinstance(one, float) and isinstance(other, float):  # a computed NaN may have a sign
        return one == other or (one != one and other != other)
    result: Any = one == other
    if hasattr(result, "ndim"):  # numpy compares each element
        have_one_shape = result.shape == getattr(one, "shape", ()) == getattr(other, "shape", ())
        return have_one_shape and bool((result | ((one != one) & (other != other))).all())
    return bool(result)


def _is_compared(cls: Any, name: str) -> bool:
    """Return whether ``==`` looks at this part of an instance. The names are those of native/shapes/shape.py."""
    if name.startswith("."):
        return not has_fields(cls) or cls.__eq__ is object.__eq__
    return name != UNSET and all(each.compare for each in record_fields(cls) if each.name == name)


def _parts_of(value: Encoded, cls: type) -> dict[object, Encoded]:
    """Return the parts of a sequence, a dict, an object or an enum's member by their places. Others have none."""
    match opened(value):
        case list(parts) | tuple(parts):
            return dict(enumerate(parts))
        case dict(parts):
            return {plain(key): part for key, part in parts.items()}
        case SentObject(tag=tag, parts=parts):
            return {(bare_name(tag), name): part for name, part in parts.items() if _is_compared(cls, name)}
        case SentMember(tag=tag, name=name):
            return {bare_name(tag): Encoded(encode_value(name))}
        case _:
            return {}
