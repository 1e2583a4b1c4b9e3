"""Shape of a model of pydantic 2: its fields by their names in Python, extra and private ones, and which were set."""

import base64
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import date, time
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from zmqcluster.native.annotations import annotations_of
from zmqcluster.native.reachable_code import assigned_names
from zmqcluster.native.shapes.shape import Shape, excluded_pairs, not_set
from zmqcluster.support.private_names import private_attribute

UNSET = "#unset"  # the fields that are not in model_fields_set
# The slots of a model. Pydantic's only public way to set them, model_construct, runs the hooks of the class.
FIELDS_SET = "__pydantic_fields_set__"
EXTRA = "__pydantic_extra__"
PRIVATE = "__pydantic_private__"
set_attribute = object.__setattr__
BASE64 = "#base64"  # a dict with the format of each such field
FORMATS = {"Base64Encoder": "base64", "Base64UrlEncoder": "base64url"}  # by the encoder of pydantic
ENCODERS = {"base64": base64.b64encode, "base64url": base64.urlsafe_b64encode}


def is_model(cls: type[Any]) -> bool:
    main = sys.modules.get("pydantic.main")
    return main is not None and issubclass(cls, main.BaseModel) and cls is not main.BaseModel


def generated_fields(value: Any) -> set[str]:
    """Return the fields of a model that a factory has filled with a time, an id or a similar value. Others have none.

    A list or a nested model does not count, because its owner may have changed it without setting the field.
    """
    if not is_model(type(value)):
        return set()
    from uuid import UUID  # slow to import

    fields = type(value).model_fields
    unset = [name for name in fields.keys() - value.model_fields_set if fields[name].default_factory is not None]
    return {name for name in unset if isinstance(vars(value).get(name), (str, bytes, int, float, date, time, UUID))}


class ModelShape(Shape):
    """Private attributes are sent if they can be encoded."""

    def __init__(self, cls: type[Any]) -> None:
        super().__init__(cls, tuple(cls.model_fields))
        for slot in (FIELDS_SET, EXTRA, PRIVATE):
            private_attribute("pydantic", sys.modules["pydantic.main"].BaseModel, slot)
        self.private: dict[str, Any] = cls.__private_attributes__
        self.allows_extra = cls.model_config.get("extra") == "allow"
        annotations = {name: field.rebuild_annotation() for name, field in cls.model_fields.items()}
        self.bus_pairs = (*excluded_pairs(cls.model_fields), *base64_pairs(annotations))
        self.is_plain_model = not (self.private or self.allows_extra or self.bus_pairs)
        self.is_root = cls.__pydantic_root_model__
        validators = cls.__pydantic_decorators__.model_validators.values()
        self.after_validators = [each.func for each in validators if each.info.mode == "after"]
        # Hooks derive private attributes, or a field that is new. What else they do is validation.
        self.has_hooks = bool(self.private or self.after_validators or cls.__pydantic_post_init__)
        hooks = [*self.after_validators, cls.model_post_init, cls.__init__ if cls.__pydantic_custom_init__ else None]
        self.derived_names = assigned_names(cls, hooks) & self.private.keys()

    def values(self, value: Any) -> Sequence[object]:
        fields = value.__dict__
        try:
            return [fields[name] for name in self.names]
        except KeyError as missing:
            raise not_set(missing.args[0]) from None

    def further(self, value: Any) -> tuple[dict[str, object], dict[str, object]]:
        required: dict[str, object] = dict(value.__pydantic_extra__ or ()) if self.allows_extra else {}
        if self.allows_extra and any(name[:1] in (".", "#") for name in required):
            required = {"#extra": required}
        if unset := self.all_names - value.__pydantic_fields_set__:
            required[UNSET] = sorted(unset)
        private = value.__pydantic_private__ if self.private else None
        return required, {f".{name}": private[name] for name in sorted(private)} if private else {}

    def has_default(self, name: str) -> bool:
        return not self.cls.model_fields[name].is_required()

    def annotation(self, name: str) -> object:
        return self.cls.model_fields[name].annotation

    def takes_unknown(self) -> bool:
        return bool(self.allows_extra)

    def by_position(self, values: Sequence[Any]) -> Any:
        if len(values) == len(self.names) and not self.private:  # nothing to derive
            return self.assemble(dict(zip(self.names, values, strict=True)), {}, False)
        return super().by_position(values)

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        value = object.__new__(self.cls)
        if "#extra" in others and self.allows_extra:
            fields = {**others["#extra"], **fields}
        fields_set = fields.keys() - others[UNSET] if UNSET in others else set(fields)
        private = self._private_defaults() if self.private else None
        if must_derive:
            self.derive(lambda copies: self._run_hooks(value, copies, private), fields)
            private = getattr(value, PRIVATE, private)
            fields = {**{name: part for name, part in vars(value).items() if name in self.all_names}, **fields}
        if private is not None:
            private.update((name, others[f".{name}"]) for name in self.private if f".{name}" in others)
        self._fill(value, fields, fields_set, private)
        return value

    def _fill(self, value: Any, fields: dict[str, Any], fields_set: set[str], private: dict[str, Any] | None) -> None:
        own: dict[str, Any] = {}
        for name in self.names:
            own[name] = fields[name] if name in fields else self._default(name, own)
        set_attribute(value, "__dict__", own)
        set_attribute(value, FIELDS_SET, fields_set)
        if not self.is_root:
            extra = {name: part for name, part in fields.items() if name not in own} if self.allows_extra else None
            set_attribute(value, EXTRA, extra)
        if not self.is_root or private is not None:
            set_attribute(value, PRIVATE, private)

    def _default(self, name: str, before: dict[str, Any]) -> object:
        field = self.cls.model_fields[name]
        if getattr(field, "default_factory_takes_validated_data", False):
            return field.default_factory(before)
        return field.get_default(call_default_factory=True)

    def _private_defaults(self) -> dict[str, Any]:
        undefined = sys.modules["pydantic_core"].PydanticUndefined
        found = {
            name: each.get_default() if each.default_factory is None else each.default_factory()
            for name, each in self.private.items()
            if not getattr(each, "default_factory_takes_validated_data", False)
        }
        return {name: default for name, default in found.items() if default is not undefined}

    def _run_hooks(self, value: Any, copies: dict[str, Any], private: dict[str, Any] | None) -> None:
        self._fill(value, copies, set(copies), private)
        if self.cls.__pydantic_custom_init__:
            self.cls.__init__(value, **copies)
            return
        if self.cls.__pydantic_post_init__:
            value.model_post_init(None)
        for validator in self.after_validators:
            validator(value, *[None] * (validator.__code__.co_argcount - 1))


# --- fields with pydantic's ``Base64Str``, which hold the decoded text. Their parser expects the Base64.
#
# The gateway has none of the program's classes. So a Bus names these fields in the note of their object, and the
# gateway encodes them again, as ``model_dump`` does. A dict that comes back would otherwise be decoded a second time.


def base64_pairs(annotations: Mapping[str, object]) -> tuple[object, ...]:
    """Return the ``bus_pairs`` of a class whose fields have these annotations."""
    found = {}
    for name, annotation in annotations.items():
        first, *others = _formats_in(annotation) or {None}
        if first in ENCODERS and not others:
            found[name] = first
    return (BASE64, found) if found else ()


def annotations_of_fields(cls: type[Any]) -> dict[str, Any]:
    """Return those of a dataclass, an attrs class or a Struct. Texts are evaluated only if one names such a type."""
    if "pydantic.types" not in sys.modules and sys.lazy_modules.isdisjoint(("pydantic", "pydantic.types")):
        return {}
    annotations = {name: each for base in reversed(cls.__mro__) for name, each in annotations_of(base).items()}
    if any(isinstance(each, str) and "Base64" in each for each in annotations.values()):
        with suppress(NameError, TypeError):  # an annotation is valid only for type checkers
            return get_type_hints(cls, include_extras=True)
    return annotations


def _formats_in(annotation: Any) -> set[str | None]:
    """Return the format of each type of value in an annotation. That of any other type than a Base64Str is None."""
    if annotation is type(None) or annotation is ...:
        return set()
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        encoders = [each.encoder for each in arguments[1:] if type(each).__name__ == "EncodedStr"]
        return {FORMATS.get(getattr(each, "__name__", "")) for each in encoders} or _formats_in(arguments[0])
    if origin in (dict, Mapping):
        arguments = arguments[1:]
    elif origin not in (Union, UnionType, list, tuple, set, frozenset, Sequence):
        return {None}
    return {each for argument in arguments for each in _formats_in(argument)}


def in_base64(value: Any, format_name: str) -> Any:
    """Return the plain value of such a field with each of its texts encoded."""
    if isinstance(value, str):
        return ENCODERS[format_name](value.encode()).decode()
    if isinstance(value, dict | frozendict):
        return {key: in_base64(part, format_name) for key, part in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [in_base64(part, format_name) for part in value]
    return value
