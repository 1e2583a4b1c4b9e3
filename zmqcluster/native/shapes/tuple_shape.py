"""Shape of a named tuple."""

from typing import Any

from zmqcluster.native.annotations import annotations_of
from zmqcluster.native.shapes.shape import Shape


class TupleShape(Shape):
    """A subclass may check fields in its ``__new__`` and set attributes, which are sent if they can be encoded."""

    def __init__(self, cls: type[Any]) -> None:
        super().__init__(cls, tuple(cls._fields))
        self.defaults: dict[str, object] = getattr(cls, "_field_defaults", {})
        self.has_hooks = bool(cls.__dictoffset__)
        self.plain_size = None if self.has_hooks else -1

    def further(self, value: Any) -> tuple[dict[str, object], dict[str, object]]:
        return {}, {f".{name}": part for name, part in sorted(getattr(value, "__dict__", {}).items())}

    def has_default(self, name: str) -> bool:
        return name in self.defaults

    def annotation(self, name: str) -> object:
        hint = annotations_of(self.cls).get(name)
        return getattr(hint, "__forward_arg__", hint)

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        fields = {name: fields[name] if name in fields else self.defaults[name] for name in self.names}
        value = tuple.__new__(self.cls, fields.values())
        if must_derive:
            self.derive(lambda copies: vars(value).update(vars(self.cls(*copies.values()))), fields)
        if self.has_hooks:
            vars(value).update((name[1:], part) for name, part in others.items() if name[0] == ".")
        return value
