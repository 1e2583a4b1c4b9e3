"""Copies of messages that cannot be encoded, and therefore stay on their node.

*Data* is copied at any depth: containers, arrays, and *records*, such as dataclasses and models. Any other object, such
as a function, a future or a connection, is useful only as itself. Unlike ``copy.deepcopy``, the copy refers to it.
"""

import copy
import sys
from array import array
from collections import deque
from enum import Enum
from types import MemberDescriptorType, SimpleNamespace
from typing import Any

TUPLE_DEPTH_MAX = 100  # of tuples and frozendicts within each other, copied by recursion. Deeper ones stay shared
RECORD_ATTRIBUTES = ("__dataclass_fields__", "__pydantic_fields__", "__attrs_attrs__", "__struct_fields__")


def copy_data(value: Any) -> Any:
    """Return a copy of the data in ``value``, which may contain itself."""
    copier = DataCopier()
    result = copier.copy(value)
    while copier.shallow_copies:
        copier.copy_parts(copier.shallow_copies.pop())
    return result


class DataCopier:
    """Makes one copy. ``shallow_copies`` are the new objects that still refer to the parts of their originals."""

    def __init__(self) -> None:
        self.shallow_copies: list[Any] = []
        self._copies: dict[int, Any] = {}  # by the id of the original
        self._originals: list[Any] = []  # kept, so that no id is used again

    def copy(self, value: Any, depth: int = 0) -> Any:
        if depth > TUPLE_DEPTH_MAX:
            return value
        if type(value) is tuple or (isinstance(value, tuple) and hasattr(value, "_make")):
            return tuple.__new__(type(value), [self.copy(part, depth + 1) for part in value])
        if type(value) is frozendict:
            return frozendict({key: self.copy(part, depth + 1) for key, part in value.items()})
        if not _is_data(value):
            return value
        if id(value) not in self._copies:
            shallow = _shallow_copy(value)
            self._copies[id(value)] = shallow
            self._originals.append(value)
            if shallow is not value:
                self.shallow_copies.append(shallow)
        return self._copies[id(value)]

    def copy_parts(self, shallow: Any) -> None:
        if isinstance(shallow, dict):
            for key, part in list(dict.items(shallow)):
                dict.__setitem__(shallow, key, self.copy(part))
        elif isinstance(shallow, list):
            list.__setitem__(shallow, slice(None), [self.copy(part) for part in shallow])
        elif isinstance(shallow, deque):
            for _ in range(len(shallow)):
                shallow.append(self.copy(shallow.popleft()))
        elif _is_record(shallow):
            self.copy_parts(getattr(shallow, "__dict__", None))
            for cls in type(shallow).__mro__:
                self._copy_slots(shallow, cls)

    def _copy_slots(self, shallow: Any, cls: type) -> None:
        if "__slots__" not in vars(cls):
            return
        for name, slot in vars(cls).items():
            if isinstance(slot, MemberDescriptorType) and hasattr(shallow, name):
                slot.__set__(shallow, self.copy(slot.__get__(shallow)))


def _shallow_copy(value: Any) -> Any:
    try:
        return copy.copy(value)
    except Exception:  # its class refuses copies, as that of a read-only dict may. It is still a valid message
        return value


def _is_data(value: object) -> bool:
    numpy = sys.modules.get("numpy")
    if numpy is not None and isinstance(value, numpy.ndarray):
        return True
    return isinstance(value, dict | list | set | deque | bytearray | array) or _is_record(value)


def _is_record(value: object) -> bool:
    if isinstance(value, Enum):
        return False
    return isinstance(value, SimpleNamespace) or any(hasattr(type(value), name) for name in RECORD_ATTRIBUTES)
