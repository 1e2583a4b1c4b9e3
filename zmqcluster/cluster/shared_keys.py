"""The check of a key that a program is about to register, lock or join, and that all nodes identify by its bytes.

Those bytes have the fields of an object by position. After a program has reordered the fields of a class, equal keys
would differ between its releases, and a lock could have two holders. Lookups are not checked, nor is what a peer sends,
because a supervised child that release 0.9 has started keeps such a key through rolling upgrades.
"""

from collections.abc import Iterable
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.native.message_types import MESSAGE_TYPES
from zmqcluster.native.shapes.library_shape import LibraryShape
from zmqcluster.network.protocol.replication.keys import encode_key

SCALARS = frozenset((str, int, bytes, float, bool, type(None)))
HAS_FIELDS = (
    "a cluster-wide key cannot contain an instance of {name}, because nodes would match its fields by position, and "
    "disagree about the key once you reorder them. Use a string, or a tuple such as ({fields})"
)
HAS_ORDER = (
    "a cluster-wide key cannot contain a frozendict, because nodes would tell equal ones apart by the order of their "
    "items. Use tuple(sorted(key.items()))"
)


def check_shared_key(key: Any) -> None:
    """Raise ConfigError if ``key`` contains an object of the program that has several fields. Raises EncodeError."""
    if type(key) in SCALARS or (type(key) is tuple and SCALARS.issuperset(map(type, key))):
        return
    encode_key(key)  # refuses a key that contains itself
    _check_parts(key)


def _check_parts(value: Any) -> None:
    for part in _parts_of(value):
        _check_parts(part)


def _parts_of(value: Any) -> Iterable[Any]:
    if type(value) in (tuple, list, set, frozenset):
        return list(value)
    if type(value) is dict:
        return list(value.items())
    if type(value) is frozendict and MESSAGE_TYPES[frozendict].is_declared:
        raise ConfigError(HAS_ORDER)
    message_type = MESSAGE_TYPES.get(type(value))
    if message_type is None or message_type.field_names is None:
        return []
    names, shape = message_type.field_names, message_type.shape
    if shape is None:  # a class of this package
        return [getattr(value, name) for name in names]
    if len(names) > 1 and not isinstance(shape, LibraryShape):
        fields = ", ".join(f"key.{name}" for name in names)
        raise ConfigError(HAS_FIELDS.format(name=type(value).__qualname__, fields=fields))
    return shape.values(value)
