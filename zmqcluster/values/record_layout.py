"""Layout: how a class of the program takes a dict. It hides the differences between the libraries from records.py."""

import dataclasses
import sys
from types import GenericAlias, UnionType
from typing import Any, cast

from zmqcluster.native.annotations import local_names, scope_of
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_shapes import has_fields, init_name, is_attrs, is_struct, record_fields
from zmqcluster.values.converter import Misfit
from zmqcluster.values.hint import Hint, field_hints
from zmqcluster.values.parsers import (
    OwnCode,
    Parser,
    Validators,
    msgspec_parser,
    pydantic_fields,
    pydantic_parser,
    validators_in,
)


def is_record(cls: type[Any]) -> bool:
    """Whether ``cls`` is a dataclass, a class of attrs, a Struct, a model or a NamedTuple."""
    return has_fields(cls) or is_model(cls) or (issubclass(cls, tuple) and hasattr(cls, "_fields"))


def _subscripted(cls: Any, arguments: list[Hint]) -> Any:
    return cls[tuple(each.evaluated() for each in arguments)] if arguments else cls


def _validators_of(name: str, field: Any, decorators: Any) -> list[Any]:
    """Return those that get a field of pydantic before its type is checked, with the methods as metadata too."""
    found = validators_in(field.metadata)
    for each in (*decorators.field_validators.values(), *decorators.validators.values()):  # the latter of pydantic 1
        if each.info.mode != "after" and {name, "*"} & set(each.info.fields):
            found.append(getattr(sys.modules["pydantic"], f"{each.info.mode.title()}Validator")(each.func))
    return found


class RecordLayout:
    """``arguments`` are the values of the type variables of ``cls``."""

    def __init__(self, cls: Any, arguments: list[Hint]) -> None:
        self.hints: dict[str, Hint] = {}  # by the names of the fields
        self.required: set[str] = set()
        self.keys: dict[str, str] = {}  # the name of the field for each key that the class itself takes
        self.paths: set[str] = set()  # other keys that it reads
        self._aliases: dict[str, list[Any]] = {}  # for each field, the keys that lead to it in the input of a parser
        self.positions: list[str] | None = None  # the names of the items, if it takes a list
        self.tag: tuple[str, object] | None = None  # a key and its value
        self.parser: Parser | None = None
        self.guarded_fields: dict[str, OwnCode] = {}  # the class's own code gets them before their types are checked
        self.converters: dict[str, Any] = {}  # that code, in attrs
        self.is_guarded = False  # such code gets the whole dict
        self.ignores_unknown = True  # keys
        self.takes_unknown = False
        self.bytes_encoding: str | None = None  # of a text for bytes, if the class names one
        self._excluded: set[str] = set()  # fields that the gateway does not send
        self.is_root = getattr(cls, "__pydantic_root_model__", False)
        if not is_model(cls):
            self._read_fields(cls, arguments)
        if (fields := pydantic_fields(cls)) is not None:
            self._read_pydantic(cls, _subscripted(cls, arguments), fields)
        elif is_struct(cls):
            self._read_struct(cls, _subscripted(cls, arguments))
        elif is_attrs(cls):
            self.converters = {each.name: each.converter for each in cls.__attrs_attrs__ if each.converter is not None}
            for name, converter in self.converters.items():
                self.guarded_fields[name] = OwnCode(getattr(converter, "converter", converter))  # of an attrs.Converter
        self.names = {name: name for name in self.hints} | self.keys  # a field's name may stand for its alias
        self._has_crossed_names = any(self.names[name] != name for name in self.hints)

    def _add(self, name: str, hint: Hint, default: object, *, is_required: bool) -> None:
        if default is None:  # as in ``note: str = None``
            hint = hint._replace(annotation=GenericAlias(cast(type, UnionType), (hint.annotation, None)))
        self.hints[name] = hint
        if is_required:
            self.required.add(name)

    def _read_fields(self, cls: Any, arguments: list[Hint]) -> None:
        hints = field_hints(cls, arguments, local_names(cls))
        for field in record_fields(cls):
            has_default = field.default is not dataclasses.MISSING or field.default_factory is not dataclasses.MISSING
            hint = hints.get(field.name, Hint(field.type or Any))
            self._add(field.name, hint, field.default, is_required=field.init and not has_default)
            self.keys[init_name(field)] = field.name
        for name, hint in hints.items():
            if "InitVar" in str(hint.annotation):
                self._add(name, hint, getattr(cls, name, dataclasses.MISSING), is_required=not hasattr(cls, name))
                self.keys[name] = name
        if issubclass(cls, tuple) and is_record(cls):
            self.positions = list(getattr(cls, "_fields", ()))
            defaults = getattr(cls, "_field_defaults", {})
            for name in self.positions:
                self._add(name, hints[name], defaults.get(name, dataclasses.MISSING), is_required=name not in defaults)
                self.keys[name] = name

    def _read_struct(self, cls: Any, annotation: Any) -> None:
        config = cls.__struct_config__
        self.parser = msgspec_parser(annotation)
        self.keys = dict(zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True))
        self._aliases = {name: [key] for key, name in self.keys.items()}
        self.ignores_unknown = not config.forbid_unknown_fields
        if config.tag_field is not None:
            self.tag = (config.tag_field, config.tag)
            self.paths.add(config.tag_field)
        if config.array_like:
            self.positions = [*self.paths, *cls.__struct_fields__]

    def _read_pydantic(self, cls: Any, annotation: Any, fields: dict[str, Any]) -> None:
        config = cls.model_config if is_model(cls) else getattr(cls, "__pydantic_config__", {})
        self.parser = pydantic_parser(annotation, is_strict=config.get("strict", False))
        self.ignores_unknown = config.get("extra") in (None, "ignore")
        self.takes_unknown = config.get("extra") == "allow"
        self.bytes_encoding = config.get("val_json_bytes")
        self.keys = {}
        self.required = set()
        scope = scope_of(cls, local_names(cls))
        decorators = cls.__pydantic_decorators__
        for name, field in fields.items():
            hint = Hint(field.annotation, scope) if is_model(cls) else self.hints.get(name, Hint(Any))
            has_path = self._read_aliases(name, field.validation_alias or field.alias, config)
            self._add(name, hint, field.default, is_required=field.is_required() and not has_path)
            if validators := _validators_of(name, field, decorators):
                self.guarded_fields[name] = Validators(field.annotation, validators)
            if field.exclude:
                self._excluded.add(name)
        of_model = [*decorators.model_validators.values(), *decorators.root_validators.values()]
        has_validator = any(each.info.mode != "after" for each in of_model)
        self.is_guarded = has_validator or getattr(cls, "__pydantic_custom_init__", False)

    def _read_aliases(self, name: str, alias: Any, config: dict[str, Any]) -> bool:
        """Return whether the field may also stand within another value."""
        choices = getattr(alias, "choices", [alias])
        if alias is None or not config.get("validate_by_alias", True):
            choices = [name]
        elif config.get("populate_by_name") or config.get("validate_by_name"):
            choices = [*choices, name]
        paths = [[each] if isinstance(each, str) else each.path for each in choices]
        for first, *rest in paths:
            if rest:
                self.paths.add(first)
            else:
                self.keys.setdefault(first, name)
        self._aliases[name] = min(paths, key=len)
        return any(len(path) > 1 for path in paths)

    def uncrossed(self, given: dict[str, Any]) -> dict[str, Any]:
        """Return ``given`` with the class's keys, if the name of a field is the alias of another. Raises Misfit.

        That concerns only a dict as the gateway sends it, which has the names of all fields.
        """
        if not self._has_crossed_names or not given.keys() >= self.hints.keys() - self._excluded:
            return given
        crossed = [key for key in given if key in self.hints and self.names[key] != key]
        if not crossed or given.keys() & (self.keys.keys() - self.hints.keys()):
            return given
        key_of = {name: key for key, name in self.keys.items()}
        named = given.keys() & self.hints.keys()
        if named <= self.keys.keys() or not named <= key_of.keys():
            raise Misfit(f".{crossed[0]} is ambiguous: it is a field, and the alias of {self.names[crossed[0]]!r}")
        return {key_of.get(key, key): part for key, part in given.items()}

    def with_aliases(self, given: dict[str, Any]) -> dict[str, Any]:
        """Return ``given`` with aliases in place of the names of fields that the class would not take by name."""
        unread = (given.keys() & self._aliases.keys()) - self.keys.keys() - self.paths
        if not unread:
            return given
        present = {self.keys[key] for key in given if key in self.keys}
        found = dict(given)
        for name in unread - present:
            *outer, last = self._aliases[name]
            if outer and outer[0] in given:
                continue
            place = found
            for key in outer:
                place = place.setdefault(key, {})
            place[last] = found.pop(name)
        return found
