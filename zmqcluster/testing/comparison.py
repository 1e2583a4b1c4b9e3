"""Structural comparison of the outcomes of two runs of ``check_jobs``: each difference has its path."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from zmqcluster.native.shapes.record_fields import has_fields, record_fields

__all__ = ["ABSENT", "Comparison"]

ABSENT = "<absent>"
WHOLE_LENGTH_MAX = 60  # of the repr of a collection that is shown whole if it has gained or lost an item


@dataclasses.dataclass(frozen=True, slots=True)
class Comparison:
    """``ignore`` has names of fields and keys, or ends of paths. ``names`` replace ids and step keys of each run."""

    ignore: Collection[str]
    names: Mapping[str, str]
    other_names: Mapping[str, str]

    def differences(self, path: str, one: Any, other: Any) -> Iterator[tuple[str, Any, Any]]:
        """Iterate over the innermost places at which two values differ."""
        if one == other or any(path.endswith((f".{each}", f"[{each!r}]")) for each in self.ignore):
            return
        parts, other_parts = _parts(one, self.names), _parts(other, self.other_names)
        if type(one) is not type(other) or parts is None or other_parts is None or self._hides(one, other):
            if not self._differ_by_ids(one, other):
                yield path, one, other
            return
        found = [
            difference
            for each in parts | other_parts
            for difference in self.differences(path + each, parts.get(each, ABSENT), other_parts.get(each, ABSENT))
        ]
        if found and len(parts) != len(other_parts) and max(len(repr(one)), len(repr(other))) <= WHOLE_LENGTH_MAX:
            found = [(path, one, other)]
        yield from found

    @staticmethod
    def _hides(one: Any, other: Any) -> bool:
        """Whether unequal values have equal parts, as two OrderedDicts may."""
        return _parts(one, {}) == _parts(other, {})

    def _differ_by_ids(self, one: Any, other: Any) -> bool:
        text = _named(one, self.names)
        return text != repr(one) and text == _named(other, self.other_names)


def _parts(value: Any, names: Mapping[str, str]) -> dict[str, Any] | None:
    """Return the fields or items of a value, by what each adds to the path; None if it has no structure."""
    if has_fields(value.__class__):
        compared = [each.name for each in record_fields(value.__class__) if each.compare]
        return {f".{name}": getattr(value, name, ABSENT) for name in compared}
    if hasattr(type(value), "model_fields"):  # pydantic
        return {f".{name}": item for name, item in value}
    if hasattr(type(value), "_asdict"):
        return {f".{name}": item for name, item in value._asdict().items()}
    if isinstance(value, Mapping):
        return {f"[{_named(key, names)}]": item for key, item in value.items()}
    if isinstance(value, list | tuple | deque):
        return {f"[{index}]": item for index, item in enumerate(value)}
    return None


def _named(value: object, names: Mapping[str, str]) -> str:
    text = repr(value)
    for each, name in names.items():
        text = text.replace(each, name)
    return text
