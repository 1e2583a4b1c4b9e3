"""The ids of stored messages: generates them, and checks those that a program gives. The checks raise ConfigError."""

import os
import time
from collections.abc import Iterable
from numbers import Integral
from pathlib import PurePath
from uuid import UUID

from zmqcluster.bus.checks import TOPIC_LENGTH_MAX, checked_name
from zmqcluster.errors import ConfigError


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
