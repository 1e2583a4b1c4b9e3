"""Fields with pydantic's ``Base64Str``, which hold the decoded text. Their parser expects the Base64.

The gateway has none of the program's classes. So a Bus names these fields in the note of their object, and the gateway
encodes them again, as ``model_dump`` does. A dict that comes back would otherwise be decoded a second time.
"""

import base64
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from zmqcluster.native.annotations import annotations_of

BASE64 = "#base64"  # a dict with the format of each such field
FORMATS = {"Base64Encoder": "base64", "Base64UrlEncoder": "base64url"}  # by the encoder of pydantic
ENCODERS = {"base64": base64.b64encode, "base64url": base64.urlsafe_b64encode}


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
    if isinstance(value, dict):
        return {key: in_base64(part, format_name) for key, part in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [in_base64(part, format_name) for part in value]
    return value
