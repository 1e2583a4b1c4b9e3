"""Snapshots of the data in a step's arguments: they find what the step has changed, and each change can be repeated.

*Data* is a list, deque, tuple, dict or set, an array, or a *record*: a dataclass, a SimpleNamespace, or a model of
pydantic, attrs or msgspec. Any other object, such as a client, is only itself: nothing looks into it. A snapshot has a
flat copy of the *contents* of each data object at any depth, and these copies refer to the parts themselves:

    order = Order(lines=[line], client=client)        order: (lines, client)    lines: (line,)    line: (30,)

So nothing is encoded unless it has changed, and equal contents are mostly identical, which makes them quick to compare.
Objects of one class and depth are read together, without a loop in Python.

A DataChange is a stored format. It names its object by the *path* to it, which is the indexes, keys and fields that
lead there from the arguments, as they were before the step.
"""

import sys
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache, partial
from itertools import chain, compress, repeat
from operator import attrgetter, is_
from types import SimpleNamespace
from typing import Any, Literal, NamedTuple

from zmqcluster.core import encode, hash64
from zmqcluster.durable.jobs.fingerprints import PLAIN, fingerprint
from zmqcluster.errors import EncodeError
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_shapes import has_fields, record_fields

CLASSES_MAX = 1024
UNSET = object()  # stands for a field without a value, or a missing key

Path = tuple[Any, ...]
Contents = Any  # a tuple, or a frozenset for a set


class DataChange(NamedTuple):
    """What has happened to one object. Of a sequence, ``values`` replace the items from ``removed[0]`` to ``[1]``."""

    path: Path
    before: int  # the length of a sequence, or else the fingerprint of the values that the keys had
    removed: list[Any]  # the keys
    keys: list[Any]  # that have got the ``values``. Those of a set are its new members
    values: list[Any]
    moved: dict[int, Path]  # by position in ``values``, which has None there: objects that the arguments had before


class DataKind(NamedTuple):
    """How the instances of a class are read."""

    form: Literal["sequence", "mapping", "set", "record", "buffer"]
    read: Callable[[Any], Contents]
    fields: tuple[str, ...] = ()

    def places(self, contents: Contents) -> dict[Any, Any]:
        """Return the parts in these contents by their index, key or field."""
        match self.form:
            case "sequence":
                return dict(enumerate(contents))
            case "mapping":
                return dict(zip(contents, contents[len(contents) // 2 :], strict=False))
            case "record":
                return {name: part for name, part in zip(self.fields, contents, strict=True) if part is not UNSET}
            case "set":
                return dict.fromkeys(contents)
            case "buffer":
                return {}


def _find_kind(cls: Any) -> DataKind | None:
    if cls.__module__.startswith("zmqcluster."):  # such as a handle
        return None
    if has_fields(cls):
        return _record_kind(tuple(each.name for each in record_fields(cls) if each.compare))
    if is_model(cls):
        return _record_kind(tuple(cls.model_fields))
    if cls is SimpleNamespace:
        return _record_kind(("__dict__",))
    if issubclass(cls, list | tuple | deque):
        return DataKind("sequence", tuple)
    if issubclass(cls, dict | frozendict):
        return DataKind("mapping", lambda mapping: (*mapping, *mapping.values()))
    if issubclass(cls, set):
        return DataKind("set", frozenset)
    if cls is bytearray or cls is array:
        return DataKind("buffer", lambda buffer: (hash64(bytes(buffer)),))
    if cls is getattr(sys.modules.get("numpy"), "ndarray", None):
        return DataKind("buffer", lambda buffer: (hash64(buffer.tobytes()) if buffer.flags.writeable else 0,))
    return None


_kind_of: Callable[[Any], DataKind | None] = lru_cache(CLASSES_MAX)(_find_kind)


def _record_kind(fields: tuple[str, ...]) -> DataKind:
    return DataKind("record", attrgetter(*fields) if len(fields) > 1 else partial(_read_fields, fields), fields)


def _read_fields(fields: tuple[str, ...], record: object) -> Contents:
    return tuple([getattr(record, name, UNSET) for name in fields])


def _read_all(kind: DataKind, objects: Sequence[Any]) -> list[Contents]:
    try:
        return list(map(kind.read, objects))
    except AttributeError:  # a field with ``init=False`` has no value yet
        return [_read_fields(kind.fields, each) for each in objects]


def is_record(value: object) -> bool:
    kind = _kind_of(type(value))
    return kind is not None and kind.form == "record"


class DataSnapshot:
    """The contents of all data in ``roots``.

    Attributes:
        doubtful: the ids of objects that count as changed in any case.
    """

    __slots__ = ("_by_id", "_groups", "doubtful", "roots")

    def __init__(self, roots: tuple[Any, ...]) -> None:
        self.roots = roots
        self.doubtful: frozenset[int] = frozenset()
        self._groups: list[tuple[DataKind, Sequence[Any], list[Contents]]] = []
        self._by_id: dict[int, Contents] | None = None
        followed: set[int] = set()  # data may contain itself
        levels: list[Sequence[Any]] = [roots]
        for parts in levels:
            classes = set(map(type, parts))
            for cls in classes - PLAIN:
                kind = _kind_of(cls)
                if kind is None:
                    continue
                objects = parts if len(classes) == 1 else list(compress(parts, map(is_, map(type, parts), repeat(cls))))
                contents = _read_all(kind, objects)
                self._groups.append((kind, objects, contents))
                if kind.form == "set" or PLAIN.issuperset(map(type, chain.from_iterable(contents))):
                    continue
                unfollowed = dict(zip(map(id, objects), contents, strict=True))
                for known in followed.intersection(unfollowed):
                    del unfollowed[known]
                followed.update(unfollowed)
                levels.append(list(chain.from_iterable(unfollowed.values())))

    @property
    def is_empty(self) -> bool:
        return not self._groups

    @property
    def by_id(self) -> dict[int, Contents]:
        """The contents of each data object."""
        if self._by_id is None:
            self._by_id = {}
            for _, objects, contents in self._groups:
                self._by_id.update(zip(map(id, objects), contents, strict=True))
        return self._by_id

    def doubt(self, ids: Iterable[int]) -> bool:
        """Count these objects as changed, as far as the snapshot has them. Return whether it has any."""
        common = self.by_id.keys() & ids
        self.doubtful |= common
        return bool(common)

    def changed(self) -> dict[int, Any]:
        """Return the objects whose contents differ now, by their ids."""
        found = {}
        for kind, objects, contents in self._groups:
            present = _read_all(kind, objects)
            if self.doubtful or not _are_equal(present, contents):
                for each, before, now in zip(objects, contents, present, strict=True):
                    if id(each) in self.doubtful or not _are_equal(before, now):
                        found[id(each)] = each
        return found

    def changes(self, objects: dict[int, Any]) -> Iterator[tuple[list[Any], Path, DataChange | None]]:
        """Yield for each changed object: the objects along its path, that path, and the change if it can be told."""
        differences = {key: _difference(each, self.by_id[key]) for key, each in objects.items()}
        values = chain.from_iterable(each.values for each in differences.values() if each is not None)
        trails = self._trails_to(objects.keys() | (self.by_id.keys() & map(id, values)))
        for key, change in differences.items():
            along, path = trails.get(key, ([], ()))  # only a key of a dict has no path
            if change is not None and path:
                moved = {at: trails[id(each)][1] for at, each in enumerate(change.values) if id(each) in trails}
                rest = [None if at in moved else each for at, each in enumerate(change.values)]
                yield along, path, change._replace(path=path, values=rest, moved=moved)
            else:
                yield along, path, None

    def _trails_to(self, wanted: set[int]) -> dict[int, tuple[list[Any], Path]]:
        """Return the shortest path to each of these objects, with the objects along it."""
        trails: dict[int, tuple[list[Any], Path]] = {}
        seen: set[int] = set()
        todo: list[tuple[list[Any], Path, Iterable[tuple[Any, Any]]]] = [([], (), enumerate(self.roots))]
        for along, path, places in todo:
            for key, part in places:
                if id(part) not in self.by_id or id(part) in seen:
                    continue
                seen.add(id(part))
                trail = [*along, part], (*path, key)
                if id(part) in wanted:
                    trails[id(part)] = trail
                    if len(trails) == len(wanted):
                        return trails
                todo.append((*trail, self._places_of(part)))
        return trails

    def _places_of(self, part: object) -> Iterator[tuple[Any, Any]]:
        yield from _kind(part).places(self.by_id[id(part)]).items()


def _kind(data: object) -> DataKind:
    kind = _kind_of(type(data))
    if kind is None:
        raise LookupError(f"a {type(data).__qualname__} is no data")
    return kind


def _contents_of(data: object) -> Contents:
    return _read_all(_kind(data), [data])[0]


def _are_equal(one: Any, other: Any) -> bool:
    try:
        return one is other or bool(one == other)
    except Exception:  # as from an array that has replaced another
        return False


def _difference(data: object, before: Contents) -> DataChange | None:
    """Return a DataChange without its path, or None for a buffer."""
    kind, now = _kind(data), _contents_of(data)
    if kind.form == "buffer":
        return None
    if kind.form == "sequence":
        start = len(before) if _are_equal(before, now[: len(before)]) else _common_count(before, now)
        end_count = _common_count(reversed(before[start:]), reversed(now[start:]))
        added = list(now[start : len(now) - end_count])
        return DataChange((), len(before), [start, len(before) - end_count], [], added, {})
    old, new = kind.places(before), kind.places(now)
    kept = [key for key in old if key in new]
    if kind.form == "mapping":  # a key that has changed its place is removed and added again
        kept = kept[: _common_count(kept, new)]
    same = set(kept)
    removed = [key for key in old if key not in same]
    keys = [key for key, part in new.items() if key not in same or not _are_equal(old[key], part)]
    if kind.form == "record":
        keys = [name for name in keys if not _is_private_connection(name, new[name])]
    return DataChange((), _fingerprint_of(old, [*removed, *keys]), removed, keys, [new[key] for key in keys], {})


def _is_private_connection(name: str, value: object) -> bool:
    """A client may connect at its first use."""
    if not name.startswith("_") or _kind_of(type(value)) is not None:
        return False
    try:
        encode(value)
    except EncodeError:
        return True
    return False


def _common_count(one: Iterable[Any], other: Iterable[Any]) -> int:
    """Return how many items both begin with."""
    count = 0
    for count, (item, other_item) in enumerate(zip(one, other, strict=False), 1):
        if item is not other_item and not (type(item) in PLAIN and _are_equal(item, other_item)):
            return count - 1
    return count


def _fingerprint_of(places: dict[Any, Any], keys: list[Any]) -> int:
    """Only plain values count, because the fingerprint of others depends on which classes are declared."""
    values = [places.get(key, UNSET) for key in keys]
    return fingerprint(tuple(each if type(each) in PLAIN else each is UNSET for each in values))


# --- repeating a change


def objects_along(roots: tuple[Any, ...], path: Path) -> Iterator[Any]:
    """Iterate over the objects along a path. Raises LookupError if the arguments do not have it."""
    data: Any = roots
    for key in path:
        form = _kind(data).form
        if form == "record" and isinstance(key, str) and hasattr(data, key):
            data = getattr(data, key)
        elif (form == "mapping" and key in data) or (form == "sequence" and type(key) is int):
            data = data[key]
        else:
            raise LookupError(f"a {type(data).__qualname__} lacks a part that it had")
        yield data


class Rewrite:
    """What a DataChange makes of its object. Create it while the arguments are as they were before the step.

    Raises LookupError if the object neither is as it was then, nor has the change already.
    """

    def __init__(self, roots: tuple[Any, ...], change: DataChange) -> None:
        *_, self.data = objects_along(roots, change.path)
        self._kind = _kind(self.data)
        self._decoded_ids = set(map(id, change.values))
        values = list(change.values)
        for position, path in change.moved.items():
            *_, values[position] = objects_along(roots, path)
        self._parts: dict[Any, Any] = self._present()
        if self._kind.form == "sequence":
            fits = self._splice(change, values)
        else:
            fits = _fingerprint_of(self._parts, [*change.removed, *change.keys]) == change.before
            for key in change.removed:
                self._parts.pop(key, None)
            self._parts.update(zip(change.keys, values, strict=True))
        if not fits and not self.is_done():
            raise LookupError(f"the {type(self.data).__qualname__} is not as it was before the step")

    def _splice(self, change: DataChange, values: list[Any]) -> bool:
        items = list(self._parts.values())
        start, end = change.removed
        if len(items) == change.before:
            items[start:end] = values
            self._parts = dict(enumerate(items))
            return True
        return len(items) > change.before == start and _are_equal(items[start : start + len(values)], values)

    def _present(self) -> dict[Any, Any]:
        return self._kind.places(_contents_of(self.data))

    def is_done(self) -> bool:
        present = self._present()
        return _are_equal(present, self._parts) and (self._kind.form != "mapping" or list(present) == list(self._parts))

    def write(self) -> None:
        data, present, parts = self.data, self._present(), self._parts
        for key in present.keys() & parts.keys():  # the job may have added the original itself, and still refer to it
            is_copy = id(parts[key]) in self._decoded_ids and type(parts[key]) is type(present[key])
            if is_copy and _are_equal(parts[key], present[key]):
                parts[key] = present[key]
        if self._kind.form != "record":
            data.clear()
            if self._kind.form == "sequence":
                data.extend(parts.values())
            else:
                data.update(parts)
            return
        for name in present.keys() - parts.keys():
            object.__delattr__(data, name)
        for name, part in parts.items():
            if present.get(name, UNSET) is not part:
                object.__setattr__(data, name, part)  # validators and converters have run in the step
                if is_model(type(data)):
                    data.model_fields_set.add(name)
