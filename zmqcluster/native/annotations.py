"""The classes that annotations name: ``list[Order] | None`` names ``list`` and ``Order``.

Nothing is evaluated. An annotation that is text is parsed, and its names are looked up, which performs lazy imports.
"""

import ast
import builtins
import inspect
import sys
from annotationlib import Format, get_annotations
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import InitVar
from typing import Annotated, Any, ClassVar, Literal, TypeVar, get_args, get_origin

from zmqcluster.support.lazy_imports import resolved

Scope = Mapping[str, Any]


def annotations_of(defined: Any) -> dict[str, Any]:
    """Return the annotations of a function, or of a class itself. Their names need not exist."""
    return get_annotations(defined, format=Format.FORWARDREF) if callable(defined) else {}


def signature(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """``inspect.signature`` for the program's functions: the names in their annotations need not exist."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def scope_of(defined: Any, local: Scope) -> Scope:
    """Return where the names in the annotations of a class or function are looked up; ``local`` are those around it."""
    module = sys.modules.get(getattr(defined, "__module__", ""))
    of_module = getattr(defined, "__globals__", None) or getattr(module, "__dict__", {})
    parameters = {each.__name__: each for each in getattr(defined, "__type_params__", ())}
    scopes: list[Any] = [parameters, local, of_module, vars(builtins)]
    return ChainMap(inner_classes(defined) if isinstance(defined, type) else {}, *scopes)


def local_names(cls: type[Any]) -> Scope:
    """Return the types among the local names of the function that defines ``cls``, while it does."""
    function = cls.__qualname__.rpartition(".<locals>.")[0]
    frame = sys._getframe() if function else None
    while frame is not None and frame.f_code.co_qualname != function:
        frame = frame.f_back
    found = {} if frame is None else frame.f_locals
    return {name: each for name, each in found.items() if isinstance(each, type) or get_args(each)}


def inner_classes(cls: type[Any]) -> dict[str, Any]:
    return {name: each for name, each in vars(cls).items() if isinstance(each, type)}


def named_by(hint: Any, scope: Scope, seen: dict[int, object] | None = None) -> Iterator[type[Any] | str]:
    """Yield each class in ``hint``, or its bare name if that is not defined, as after ``if TYPE_CHECKING``."""
    seen = {} if seen is None else seen
    if id(hint) in seen:  # an alias may contain itself
        return
    seen[id(hint)] = hint
    text = getattr(hint, "__forward_arg__", hint)
    if isinstance(text, str):
        scopes: list[Any] = [getattr(hint, "__extra_names__", None) or {}, scope]  # of a ForwardRef
        parts = list(_in_text(text, ChainMap(*scopes)))
    elif isinstance(hint, type) and get_origin(hint) is None:
        yield hint
        return
    else:
        parts = _parts(hint)
        if hasattr(type(hint), "__value__"):  # a type statement has the names of its own module
            scope = scope_of(hint, {})
    for part in parts:
        if isinstance(part, _Undefined):
            yield part.name
        else:
            yield from named_by(part, scope, seen)


class _Undefined:
    def __init__(self, name: str) -> None:
        self.name = name


def _parts(hint: Any) -> list[Any]:
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Literal:
        return [type(each) for each in arguments]
    if origin is Annotated:
        return [arguments[0]]
    if origin is ClassVar or origin is type:
        return []
    if origin is not None:
        return [origin, *arguments]
    if isinstance(hint, TypeVar):
        return [hint.__bound__, *hint.__constraints__]
    if isinstance(hint, InitVar):
        return [hint.type]
    try:
        return [getattr(hint, name) for name in ("__supertype__", "__value__") if hasattr(hint, name)]  # NewType, type
    except NameError as error:
        return [_Undefined(error.name or "")]


def _in_text(text: str, scope: Scope) -> Iterator[Any]:
    try:
        waiting: list[ast.AST] = [ast.parse(text.strip(), mode="eval").body]
    except (SyntaxError, ValueError):  # an annotation may be any text
        return
    while waiting:
        node = waiting.pop()
        if isinstance(node, ast.Name | ast.Attribute):
            found = _look_up(node, scope)
            yield type(found) if hasattr(found, "_value_") else found  # a member of an enum, in a Literal
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value
        elif isinstance(node, ast.Subscript):
            waiting += _subscripted(node, _look_up(node.value, scope))
        else:
            waiting += ast.iter_child_nodes(node)


def _subscripted(node: ast.Subscript, origin: object) -> list[ast.AST]:
    arguments = node.slice.elts if isinstance(node.slice, ast.Tuple) else [node.slice]
    if origin is Literal:
        return [each for each in arguments if not isinstance(each, ast.Constant)]
    if origin is Annotated:
        return [*arguments[:1]]
    return [] if origin is ClassVar or origin is type else [node.value, *arguments]


def _look_up(node: ast.AST, scope: Scope) -> object:
    if isinstance(node, ast.Name):
        undefined = _Undefined(node.id)
        return resolved(scope.get(node.id, undefined), undefined)
    if isinstance(node, ast.Attribute):
        with suppress(AttributeError, ImportError):  # the attribute of a module may be a lazy import
            return getattr(_look_up(node.value, scope), node.attr)
        return _Undefined(node.attr)
    return None
