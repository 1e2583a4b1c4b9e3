"""ComputedIndex: an index whose key is computed from attributes, for a class of this package whose format is released.

An ordinary index needs an attribute for each part of its key. An earlier release would write such attributes back
unchanged, so they would be wrong after a rollback. A computed key is right for each state that any release has saved.
"""

from collections.abc import Callable, Mapping
from typing import Any

from zmqcluster.durable.indexes.definition import NO_COLUMNS, Hints, IndexDefinition
from zmqcluster.durable.indexes.index import Index
from zmqcluster.durable.indexes.keys import TYPE_NAMES, encode_value


class ComputedIndex(Index):
    """An index with these ``parts``, which are names with their types.

    Args:
        compute: gets the attributes ``sources``, and returns the value of each part, or None for no entry.
        sources: attributes that the class replaces, and never changes in place.
        version: raise it when ``compute`` changes, so that the index is built again.
    """

    def __init__(
        self,
        compute: Callable[..., tuple[Any, ...] | None],
        sources: tuple[str, ...],
        parts: Mapping[str, type[Any]],
        version: int = 1,
    ) -> None:
        super().__init__(*parts)
        self.compute = compute
        self.sources = sources
        self.types = {name: [TYPE_NAMES[cls]] for name, cls in parts.items()}
        self.version = version

    @property
    def definition(self) -> IndexDefinition:
        assert self._definition is not None
        return self._definition

    def _define(self, fields: Any, hints: Hints, name: str) -> IndexDefinition:
        return ComputedDefinition(fields, name, self)


class ComputedDefinition(IndexDefinition):
    def __init__(self, fields: Any, name: str, index: ComputedIndex) -> None:
        self.fields = fields
        self.name = name
        self.place = f"{fields.cls.__qualname__}.{name}"
        self.names = ()
        self.sources = index.sources
        self.stored = {
            "attributes": [[part, types] for part, types in index.types.items()],
            "columns": [],
            "fingerprint": f"computed-{index.version}",
        }
        self._compute = index.compute
        self._types = list(index.types.values())

    def key_of(self, attributes: Mapping[str, Any]) -> bytes:
        """Return the key of the entry of a state; it is empty if the state has none."""
        values = self._compute(*map(attributes.get, self.sources))
        return b"" if values is None else b"".join(map(encode_value, values, self._types, strict=False))

    def entries_of(self, attributes: Mapping[str, Any]) -> dict[bytes, bytes]:
        key = self.key_of(attributes)
        return {key: NO_COLUMNS} if key else {}
