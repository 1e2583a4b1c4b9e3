"""The ids of stored messages: how they are generated and checked, and what happens if an id is already in use.

The checks raise ConfigError, and the reuse of an id for another message raises KeyReused.
"""

import json
import os
import time
from collections.abc import Iterable
from contextlib import suppress
from contextvars import copy_context
from datetime import UTC, datetime
from hashlib import blake2b
from numbers import Integral
from pathlib import PurePath
from typing import Any
from uuid import UUID

from zmqcluster.bus.checks import TOPIC_LENGTH_MAX, checked_name
from zmqcluster.bus.message import HANDLED_MESSAGE, Message
from zmqcluster.bus.stored_queues.group_commit import PendingMessages
from zmqcluster.bus.values import encode_value
from zmqcluster.core import split_enum_values
from zmqcluster.errors import ConfigError, DecodeError, EncodeError, KeyReused
from zmqcluster.native.shapes.model_shape import UNSET, generated_fields
from zmqcluster.native.shapes.record_shapes import has_fields, record_fields
from zmqcluster.runtime.computing import NamedWork
from zmqcluster.stores.queues.appending import EarlierMessage
from zmqcluster.stores.queues.records import ORIGIN_HEADER, NewMessage
from zmqcluster.values.plain import Encoded, SentMember, SentObject, bare_name, opened, plain

OTHER_VALUE = "has another value"
CANCELLED = "was cancelled, purged or dropped"
OTHER_RESULT = (
    "may hold another of the handler's results for this topic, which need an id each, as in f'{message.id}/{number}'"
)
OF_ONE = (
    "enqueue has not stored the message {id!r} of the topic {topic!r}, because an earlier message with that id "
    "{problem}. An id stays in use while its message is retained, so give this message a new id"
)
OF_MANY = (
    "enqueue_many has not stored {count:,} of its {total:,} messages of the topic {topic!r}, because their ids are in "
    "use. For example, an earlier message with the id {id!r} {problem}. All other messages are stored. Give new ids "
    "to the messages that error.ids lists"
)


def new_id() -> str:
    """Return a unique id. It begins with the time, so that new ids are neighbours in the store's index."""
    return (time.time_ns() // 1_000_000).to_bytes(6).hex() + os.urandom(10).hex()


def new_ids(count: int) -> list[str]:
    """Return unique ids, which count upwards from a new one."""
    first = int(new_id(), 16)
    return [f"{number:032x}" for number in range(first, first + count)]


def check_storable(*names: str) -> None:
    for name in names:
        if "\0" in name:
            raise ConfigError(f"{name!r:.100} has the character NUL, which a database cannot store")


def checked_id(message_id: object) -> str:
    if not isinstance(message_id, str) and isinstance(message_id, Integral | PurePath | UUID):
        raise ConfigError(f"the id of a message is a non-empty string, not {message_id!r:.100}: convert it with str()")
    text = checked_name(message_id, "the id of a message")
    check_storable(text)
    return text


def checked_ids(ids: Iterable[object]) -> list[str]:
    """Return ``checked_id`` of each. The usual ids are checked together, which is many times faster."""
    given = list(ids)
    texts = [each for each in given if type(each) is str and 0 < len(each) <= TOPIC_LENGTH_MAX]
    joined = "".join(texts)
    if len(texts) == len(given) and joined.isascii() and "\0" not in joined:
        return texts
    return [checked_id(each) for each in given]


# --- ids that are in use
#
# The store drops a message whose id is in use. These rules decide whether that message is a duplicate or an error:
#
#     a repeated step's first value for the id      a duplicate, because a rerun may compute another value
#     the attempt has several results for a topic   KeyReused
#     the earlier result has the same origin        a duplicate, which a retry has computed
#     the earlier message was cancelled             KeyReused
#     the values are equal                          a duplicate
#     otherwise                                     KeyReused
#
# A *result* is a message that a handler enqueues with the id of the message that it handles. Its *origin* stands for
# that message and its queue, and is stored with the result. The number of an attempt cannot replace the origin: after a
# stop, the next attempt is the first again, and the retry of a refused attempt has to be refused too.
#
# The decision runs in the caller of ``enqueue``, whose context says what it is handling, and which may run the code of
# its classes.


def note_results(scope: str, chunk: PendingMessages) -> None:
    """Before a chunk with the caller's ids is stored: remember its results, and give them their origin."""
    if (step := _repeated_step()) is not None:
        for message in chunk.messages:
            step.first_values.setdefault((scope, message.topic, message.id), hash(message.value))
    if (attempt := HANDLED_MESSAGE.get()) is None:
        return
    handled, results = attempt
    for position, message in enumerate(chunk.messages):
        if message.id != handled.id:
            continue
        first = results.setdefault((scope, message.topic), message.value)
        if first is not None and first != message.value and not has_equal_value(first, message.value):
            results[scope, message.topic] = None
        if (origin := _origin_of(handled)) is not None:
            headers = json.loads(message.headers or "{}") | {ORIGIN_HEADER: origin}
            chunk.messages[position] = message._replace(headers=json.dumps(headers))


def raise_for_reused_id(scope: str, chunk: PendingMessages) -> None:
    """``chunk`` is that of one ``enqueue``."""
    for message_id, problem in reused_ids(scope, chunk):
        explanation = OF_ONE.format(id=message_id, topic=chunk.topic, problem=problem)
        raise KeyReused(message_id, None).with_details(ids=(message_id,), explanation=explanation)


def error_of_many(topic: str, reused: list[tuple[str, str]], total_count: int) -> KeyReused:
    first_id, problem = reused[0]
    explanation = OF_MANY.format(count=len(reused), total=total_count, topic=topic, id=first_id, problem=problem)
    return KeyReused(first_id, None).with_details(ids=tuple(each for each, _ in reused), explanation=explanation)


def reused_ids(scope: str, chunk: PendingMessages) -> list[tuple[str, str]]:
    """Return the id of each dropped message that is no duplicate, and what is wrong with the earlier message."""
    if not chunk.dropped:
        return []
    first_values = {} if (step := _repeated_step()) is None else step.first_values
    problems = [
        (message.id, _problem_of(scope, message, earlier))
        for message, earlier in chunk.dropped
        if first_values.get((scope, message.topic, message.id)) != hash(message.value)
    ]
    return [(message_id, problem) for message_id, problem in problems if problem is not None]


def _problem_of(scope: str, message: NewMessage, earlier: EarlierMessage) -> str | None:
    if (attempt := HANDLED_MESSAGE.get()) is not None and attempt[0].id == message.id:
        handled, results = attempt
        if results.get((scope, message.topic)) is None:
            return OTHER_RESULT
        if _may_be_result_of(handled, earlier):
            return None
    if earlier.is_cancelled:
        return CANCELLED
    if earlier.value is None or not has_equal_value(earlier.value, message.value):
        return OTHER_VALUE
    return None


def _repeated_step() -> NamedWork | None:
    return next((each for each in copy_context().values() if isinstance(each, NamedWork) and each.runs_again), None)


def _origin_of(handled: Message[Any]) -> str | None:
    """The result is a stored format. It is None in a server whose consumer runs 0.10, and names no queue."""
    if not handled._queue:
        return None
    return blake2b(f"{handled._queue}\0{handled.topic}\0{_time_ms(handled)}".encode(), digest_size=8).hexdigest()


def _may_be_result_of(handled: Message[Any], earlier: EarlierMessage) -> bool:
    """Release 0.10 stored no origin. Without one, it is only known that a result is newer than its message."""
    origin, stored = _origin_of(handled), json.loads(earlier.headers or "{}").get(ORIGIN_HEADER)
    if origin is None or stored is None:
        return earlier.time_ms > _time_ms(handled)
    return bool(stored == origin)


def _time_ms(handled: Message[Any]) -> int:
    return round((handled.time_s or 0) * 1000)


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
    generated: set[str] = set()  # the fields that a factory has filled in both, such as a timestamp
    with suppress(Exception):  # as from an array within a container, or a signalling NaN
        stored = plain(one)
        generated = generated_fields(stored) & generated_fields(given)
        if _compares_equal(stored, given):
            return True
    one_parts, other_parts = _parts_of(one, type(given)), _parts_of(other, type(given))
    if not one_parts or type(opened(one)) is not type(opened(other)) or one_parts.keys() != other_parts.keys():
        return False
    places = [place for place in one_parts if not (generated and isinstance(place, tuple) and place[1] in generated)]
    return all(_are_equal(one_parts[place], other_parts[place]) for place in places)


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
