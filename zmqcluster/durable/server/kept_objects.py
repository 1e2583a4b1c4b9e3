"""The objects of a state that a rollback restores in place, because a task or another attribute may refer to them.

    self.carts ──> {"ada": cart, "bob": cart}        kept: the dict, because it is the value of a field,
    self._open ────────────^                               and the first cart, because it has a second reference

A rollback decodes the saved state, which creates new objects. It then moves their contents into the kept objects.
Otherwise a later change through ``self._open`` would be confirmed, and never saved. The places of the objects are
recorded before the call, which may move, replace or remove them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from zmqcluster.core import encode, shared_parts
from zmqcluster.errors import ClusterError
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_fields import has_fields, record_fields

__all__ = ["KeptObject", "encoding_or_id", "keep_fields", "restored"]


class KeptObject(NamedTuple):
    """An object, not copied, and the kept objects within it by their key, position or field."""

    value: Any
    parts: dict[Any, KeptObject]


def keep_fields(server: Any) -> dict[str, KeptObject]:
    """Return the objects in the fields of a server. Each field must have a value."""
    attributes = vars(server)
    return {name: _keep(attributes[name], shared_parts(attributes[name])) for name in server._durable.names}


def restored(kept: KeptObject, saved: Any) -> Any:
    """Return the kept object with the contents of ``saved``, which is its decoded copy; or else that copy."""
    target = kept.value
    encoded = encode(saved)
    if type(target) is type(saved) and (kept.parts or encoding_or_id(target) != encoded):
        for key, part in _parts_of(saved):
            if key in kept.parts:
                _set_part(saved, key, restored(kept.parts[key], part))
        _copy_contents(saved, target)
    return target if encoding_or_id(target) == encoded else saved


def encoding_or_id(value: object) -> bytes | int:
    """Return something to compare an attribute by. Until it returns, a handler may keep any value in an attribute."""
    try:
        return encode(value)
    except ClusterError:
        return id(value)


def _keep(value: Any, shared_ids: set[int]) -> KeptObject:
    if not shared_ids:
        return KeptObject(value, {})
    parts = {}
    for key, part in _parts_of(value):
        if id(part) in shared_ids:
            shared_ids.remove(id(part))  # a field that is not saved may refer back to this part
            parts[key] = _keep(part, shared_ids)
            shared_ids.add(id(part))
    return KeptObject(value, parts)


def _parts_of(value: Any) -> Iterable[tuple[Any, Any]]:
    if isinstance(value, dict):
        return list(value.items())
    if isinstance(value, list | tuple | deque):
        return enumerate(list(value))
    if is_model(type(value)):
        return list(vars(value).items())
    return [(field.name, getattr(value, field.name, None)) for field in record_fields(type(value))]


def _set_part(container: Any, key: Any, part: Any) -> None:
    """A tuple or a frozen record needs nothing, because the kept one still has its parts."""
    if isinstance(container, dict | list | deque):
        container[key] = part
    elif is_model(type(container)):
        vars(container)[key] = part
    elif _is_mutable(container):
        object.__setattr__(container, key, part)


def _is_mutable(value: object) -> bool:
    return type(value).__hash__ is None


def _copy_contents(source: Any, target: Any) -> None:
    """Make a container, a record or a model equal to another one of its class. Other objects stay unchanged."""
    if not _is_mutable(target):  # it may be a constant
        return
    if isinstance(target, dict | set):
        target.clear()
        target.update(source)
    elif isinstance(target, list | deque | bytearray):
        target.clear()
        target.extend(source)
    elif has_fields(type(target)):
        for field in record_fields(type(target)):
            with suppress(AttributeError):  # a field with ``init=False`` may be unset
                object.__setattr__(target, field.name, getattr(source, field.name))
    elif is_model(type(target)):
        target.__setstate__(source.__getstate__())
