"""Hint: an annotation with its structure, for the conversion of values. ``Optional[list[int]]`` is a union of two.

An annotation that is text is evaluated, as by ``typing.get_type_hints``, but a name that its module lacks is no error.
"""

import collections.abc
import dataclasses
import datetime
import decimal
import pathlib
import sys
import typing
import uuid
from collections.abc import Mapping
from decimal import Decimal
from pathlib import Path
from types import MappingProxyType, UnionType
from typing import Annotated, Any, Literal, LiteralString, NamedTuple, TypeVar, Union, get_args, get_origin
from uuid import UUID

from zmqcluster.native.annotations import Scope, annotations_of, scope_of
from zmqcluster.native.declarations import find_by_name
from zmqcluster.support.lazy_imports import resolved

# What a name stands for that a module imports only ``if TYPE_CHECKING``, unless a declared class has it.
STANDARD_NAMES: dict[str, Any] = {
    **{name: getattr(module, name) for module in (typing, datetime) for name in module.__all__ if name in vars(module)},
    **{name: cls for name, cls in vars(collections.abc).items() if isinstance(cls, type)},
    **{each.__name__: each for each in (Decimal, Path, UUID, collections, decimal, pathlib, typing, uuid)},
}
QUALIFIERS = (".Required", ".NotRequired", ".ReadOnly", ".Final", ".ClassVar")  # typing_extensions has its own
NOTHING: Mapping[Any, Any] = MappingProxyType({})


class Undefined:
    """Base of the classes that stand for names which are not defined."""

    def __class_getitem__(cls, _: object) -> type[Undefined]:
        return cls


class Hint(NamedTuple):
    """``scope`` has the names of an annotation that is text, and ``variables`` the values of its type variables."""

    annotation: Any
    scope: Scope = NOTHING
    variables: Mapping[Any, Hint] = NOTHING

    def unwrapped(self) -> Hint:
        """Return what a text, a type variable, an alias or a qualifier stands for. ``Annotated`` stays."""
        hint = self.annotation
        text = getattr(hint, "__forward_arg__", hint)
        if isinstance(text, str):
            module = sys.modules.get(getattr(hint, "__forward_module__", None) or "")  # of an inherited TypedDict
            scope = self.scope if module is None else vars(module)
            if local := getattr(hint, "__extra_names__", None):  # of a ForwardRef
                scope = {**scope, **local}
            return Hint(_evaluated(text, scope), scope, self.variables).unwrapped()
        if isinstance(hint, TypeVar):
            return self.variables[hint].unwrapped() if hint in self.variables else self
        origin = get_origin(hint) or hint
        if origin is Annotated:
            return self
        arguments = [self._of(each) for each in get_args(hint)]
        if str(origin).endswith(QUALIFIERS):
            return arguments[0].unwrapped() if arguments else Hint(Any)
        if isinstance(hint, dataclasses.InitVar):
            return self._of(hint.type).unwrapped()
        if hasattr(hint, "__supertype__"):  # a NewType
            return self._of(hint.__supertype__).unwrapped()
        if type(origin).__name__ == "TypeAliasType":
            variables = dict(zip(origin.__type_params__, arguments, strict=False))
            return Hint(_evaluated("alias.__value__", {"alias": origin}), scope_of(origin, {}), variables).unwrapped()
        return self

    def split(self) -> tuple[Any, list[Hint]]:
        """Return the class, or else Union, Literal or Any, and its arguments."""
        inner = self.unwrapped()
        hint = inner.annotation
        if isinstance(hint, TypeVar):
            return Union, [inner._of(each) for each in hint.__constraints__ or [hint.__bound__ or Any]]
        if isinstance(hint, sentinel):  # as in ``int | MISSING``
            return Literal, [inner]
        origin = get_origin(hint) or hint
        arguments = [inner._of(each) for each in get_args(hint)]
        if origin is Annotated:
            return arguments[0].split() if arguments else (Any, [])
        if origin is None:
            return type(None), []
        return Union if origin is UnionType else str if origin is LiteralString else origin, arguments

    def metadata(self) -> tuple[Any, ...]:
        """Return that of ``Annotated``."""
        return getattr(self.unwrapped().annotation, "__metadata__", ())

    def evaluated(self) -> Any:
        """Return the annotation for another library, with the values of its type variables."""
        hint = self.unwrapped()
        variables = getattr(hint.annotation, "__parameters__", ()) if get_origin(hint.annotation) else ()
        if not variables:
            return hint.annotation
        return hint.annotation[tuple(hint._of(each).evaluated() for each in variables)]

    def _of(self, annotation: Any) -> Hint:
        return self._replace(annotation=annotation)


def field_hints(cls: type[Any], arguments: list[Hint], local: Scope | None = None) -> dict[str, Hint]:
    """Return the fields of a class and of its bases. ``arguments`` are the values of its type variables."""
    scope = scope_of(cls, {**(local or {}), cls.__name__: cls})
    variables = dict(zip(getattr(cls, "__parameters__", ()), arguments, strict=False))
    generic_bases = dict(Hint(each, scope, variables).split() for each in vars(cls).get("__orig_bases__", ()))
    hints: dict[str, Hint] = {}
    for base in reversed(cls.__bases__):
        hints |= field_hints(base, generic_bases.get(base, []), local)
    annotations = dict.fromkeys(vars(cls).get("_fields", ()), Any) | annotations_of(cls)
    return hints | {name: Hint(annotation, scope, variables) for name, annotation in annotations.items()}


def _evaluated(text: str, scope: Scope) -> Any:
    if "datetime" not in scope and "datetime." in text:  # the module, and not its class of the same name
        scope = {**scope, "datetime": datetime}
    try:
        return eval(text.strip(), {}, _Names(scope))  # it is the program's own source
    except SyntaxError:  # an annotation may be any text
        return Any
    except Exception:
        return type(text, (Undefined,), {})


class _Names(dict[str, Any]):
    def __init__(self, scope: Scope) -> None:
        self._scope = scope

    def __missing__(self, name: str) -> Any:
        if (found := resolved(self._scope.get(name, Undefined), Undefined)) is not Undefined:
            return found
        if (declared := find_by_name(name)) is not None:
            return declared
        return STANDARD_NAMES.get(name) or type(name, (Undefined,), {})
