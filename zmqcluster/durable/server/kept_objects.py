"""The objects of a state that a rollback restores in place, because a task or another attribute may refer to them.

    self.carts ──> {"ada": cart, "bob": cart}        kept: the dict, because it is the value of a field,
    self._open ────────────^                               and the first cart, because it has a second reference

A rollback decodes the saved state, which creates new objects. It then moves their contents into the kept objects.
Otherwise a later change through ``self._open`` would be confirmed, and never saved. The places of the objects are
recorded before the call, which may move, replace or remove them.
"""

import sys
from collections import deque
from contextlib import suppress
from functools import lru_cache
from itertools import chain
from types import MemberDescriptorType
from typing import Any, NamedTuple

from zmqcluster.core import encode, shared_parts
from zmqcluster.errors import ClusterError
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_fields import has_fields

CLASSES_MAX = 1024
COLLECTIONS = (dict, list, tuple, deque, set, frozenset)

Parts = dict[int | str, Any]  # by position, or by the name of the attribute


class KeptObject(NamedTuple):
    """An object, not copied, and the kept objects within it."""

    value: Any
    parts: Parts


def keep_fields(server: Any) -> dict[str, KeptObject]:
    """Return the objects in the fields of a server. Each field must have a value."""
    kept = {}
    for name in server._durable.names:
        value = vars(server)[name]
        shared_ids = shared_parts([value])  # in which the value itself counts as shared
        kept[name] = _keep(value, shared_ids - {id(value)})
    return kept


def restored(kept: KeptObject, saved: Any) -> Any:
    """Return the kept object with the contents of ``saved``, which is its decoded copy; or else that copy."""
    target = kept.value
    if not kept.parts and _is_same(target, saved):
        return target
    if type(target) is not type(saved):
        return saved
    parts = _parts_of(saved)
    for key, part in kept.parts.items():
        if key in parts:
            parts[key] = restored(part, parts[key])
    if isinstance(target, tuple | frozenset):
        return target if _is_same(target, saved) else _rebuilt(saved, parts)
    _refill(target, saved, parts)
    return target if _has_parts(target) or _is_same(target, saved) else saved


def encoding_or_id(value: object) -> bytes | int:
    """Return something to compare an attribute by. Until it returns, a handler may keep any value in an attribute."""
    try:
        return encode(value)
    except ClusterError:
        return id(value)


def _is_same(value: object, saved: object) -> bool:
    return encoding_or_id(value) == encode(saved)


def _is_encodable(value: object) -> bool:
    return isinstance(encoding_or_id(value), bytes)


def _has_parts(value: object) -> bool:
    """Return whether a value is saved as its parts. A class with its own ``encode`` may save anything."""
    return isinstance(value, COLLECTIONS) or has_fields(type(value)) or is_model(type(value))


def _keep(value: Any, shared_ids: set[int]) -> KeptObject:
    if not shared_ids or not _has_parts(value):
        return KeptObject(value, {})
    parts: Parts = {}
    for key, part in _parts_of(value).items():
        # The extra state of a record is not saved if it cannot be encoded, so a rollback must not change its contents.
        if id(part) in shared_ids and (isinstance(key, int) or _is_encodable(part)):
            shared_ids.remove(id(part))  # a field that is not saved may refer back to this part
            parts[key] = _keep(part, shared_ids)
            shared_ids.add(id(part))
    return KeptObject(value, parts)


def _parts_of(value: Any) -> Parts:
    """A copy of a key or of a set's member may be unequal to the original, so these have positions too."""
    if isinstance(value, dict):
        return dict(enumerate(chain.from_iterable(value.items())))
    if isinstance(value, set | frozenset):
        return dict(enumerate(sorted(value, key=encode)))
    if isinstance(value, COLLECTIONS):
        return dict(enumerate(value))
    attributes: Parts = dict(getattr(value, "__dict__", ()))
    for name, slot in _slots_of(value.__class__).items():
        with suppress(AttributeError):  # the slot is not set
            attributes[name] = slot.__get__(value)
    return attributes


@lru_cache(CLASSES_MAX)
def _slots_of(cls: type[Any]) -> dict[int | str, MemberDescriptorType]:
    members = chain.from_iterable(vars(each).items() for each in reversed(cls.__mro__))
    return {name: slot for name, slot in members if isinstance(slot, MemberDescriptorType) and name != "__dict__"}


def _rebuilt(saved: Any, parts: Parts) -> Any:
    """Return a tuple or a frozenset of these parts. Nothing else refers to the old one, or all its parts were kept."""
    base: Any = tuple if isinstance(saved, tuple) else frozenset
    return base.__new__(type(saved), parts.values())


def _refill(target: Any, saved: Any, parts: Parts) -> None:
    """Give an object the contents of another one of its class, as far as they are accessible."""
    items = list(parts.values())
    if isinstance(target, dict):
        target.clear()
        for key, item in zip(items[::2], items[1::2], strict=True):
            target[key] = item
    elif isinstance(target, set):
        target.clear()
        target.update(items)
    elif isinstance(target, list | deque):
        target.clear()
        target.extend(items)
    elif isinstance(target, bytearray):
        target[:] = saved
    elif type(target) is getattr(sys.modules.get("numpy"), "ndarray", None):
        if (target.shape, target.dtype) == (saved.shape, saved.dtype) and target.flags.writeable:
            target[...] = saved
    else:
        _set_attributes(target, parts)


def _set_attributes(target: Any, attributes: Parts) -> None:
    """Bypass ``__setattr__``, which may validate or refuse. What cannot be saved, such as a lock, stays."""
    slots = _slots_of(target.__class__)
    for name, value in _parts_of(target).items():
        if name not in attributes and _is_encodable(value):
            if name in slots:
                slots[name].__delete__(target)
            else:
                del vars(target)[name]
    for name, value in attributes.items():
        if name in slots:
            with suppress(AttributeError):  # a read-only member of an extension type
                slots[name].__set__(target, value)
        else:
            vars(target)[name] = value
