"""Ownership of attributes: finds the statements that assign an attribute of another module's object.

The rule is in CONTRIBUTING.md, "Layout and wording". For ``target.name = ...``, the check takes the classes of the
package that have an attribute ``name``. If there is none, the object belongs to another library. It narrows them to
those to which the annotations and constructor calls of ``target`` lead, if any do. The module must be allowed to assign
one of the rest.

Python's own attributes, such as ``__name__``, are not covered. Cython's syntax is not read: compiled classes are known
by their stubs.
"""

from __future__ import annotations

import ast
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import PurePosixPath

from tests.support.repository.layers import PACKAGE

Function = ast.FunctionDef | ast.AsyncFunctionDef

RECORD_DECORATORS = {"dataclass", "mutable"}
CONSTRUCTORS = {"__init__", "__post_init__"}
SETTERS = {"setattr", "__setattr__"}
STEPS_MAX = 8  # from a name to what it was assigned, and so on; names may lead in a circle


@dataclass
class Scope:
    """A module or a function. ``origins`` has, for each of its names, the annotation or the first value."""

    path: str
    outer: Scope | None = None
    of_class: Class | None = None  # what ``self`` is
    origins: dict[str, ast.expr] = field(default_factory=dict)

    def origin_of(self, name: str) -> ast.expr | None:
        return self.origins.get(name) or (self.outer.origin_of(name) if self.outer else None)


@dataclass(eq=False)
class Class:
    name: str
    path: str
    bases: list[str]
    is_record: bool
    attributes: set[str] = field(default_factory=set)
    origins: dict[str, tuple[ast.expr, Scope]] = field(default_factory=dict)  # of attributes, and results of methods


def foreign_assignments(files: Mapping[str, str]) -> list[str]:
    """Return ``path: target.name`` for each assignment that breaks the rule. ``files`` has the sources by path."""
    package = Package(files)
    found = [(target, scope) for target, scope in package.assignments if not package.is_allowed(target, scope)]
    return sorted({f"{scope.path}: {ast.unparse(target)}" for target, scope in found})


class Package:
    """The classes of the package, and its assignments to attributes of other objects than ``self``."""

    def __init__(self, files: Mapping[str, str]) -> None:
        self.assignments: list[tuple[ast.Attribute, Scope]] = []
        self._files = files
        self._classes: dict[str, list[Class]] = defaultdict(list)  # by name
        self._imported_modules: set[tuple[str, str]] = set()  # the path that imports one of ours, and its name there
        for path, text in files.items():
            if path.endswith((".py", ".pyi")):
                self._read(ast.parse(text).body, Scope(path))
        self._all_classes = [each for classes in self._classes.values() for each in classes]

    # --- reading

    def _read(self, body: list[ast.stmt], scope: Scope, in_class: Class | None = None) -> None:
        for statement in _statements(body):
            if isinstance(statement, ast.ClassDef):
                self._read_class(statement, scope)
            elif isinstance(statement, Function):
                self._read_function(statement, scope, in_class)
            elif isinstance(statement, ast.ImportFrom):
                self._read_import(statement, scope)
            for target, origin in _targets(statement):
                self._read_target(target, origin, scope, in_class)

    def _read_class(self, node: ast.ClassDef, scope: Scope) -> None:
        is_compiled = scope.path.endswith(".pyi") or scope.path.removesuffix(".py") + ".pxd" in self._files
        found = Class(node.name, scope.path, [_name_of(base) for base in node.bases], _is_record(node, is_compiled))
        if "Protocol" not in found.bases:  # a protocol describes the objects of other classes
            self._classes[node.name].append(found)
        self._read(node.body, scope, found)

    def _read_function(self, node: Function, scope: Scope, in_class: Class | None) -> None:
        parameters = [*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]
        origins = {each.arg: each.annotation for each in parameters if each.annotation}
        self._read_target(ast.Name(node.name), node.returns, scope, in_class)
        self._read(node.body, Scope(scope.path, scope, in_class or scope.of_class, origins))

    def _read_import(self, node: ast.ImportFrom, scope: Scope) -> None:
        folder = (node.module or "").replace(".", "/")
        for each in node.names:
            if f"{folder}/{each.name}.py" in self._files or f"{folder}/{each.name}/__init__.py" in self._files:
                self._imported_modules.add((scope.path, each.asname or each.name))

    def _read_target(self, target: ast.expr, origin: ast.expr | None, scope: Scope, in_class: Class | None) -> None:
        if isinstance(target, ast.Name) and in_class:
            _add_attribute(in_class, target.id, origin, scope)
        elif isinstance(target, ast.Name) and origin:
            scope.origins.setdefault(target.id, origin)
        elif isinstance(target, ast.Attribute) and _is_self(target.value) and scope.of_class:
            _add_attribute(scope.of_class, target.attr, origin, scope)
        elif isinstance(target, ast.Attribute):
            self.assignments.append((target, scope))

    # --- judging

    def is_allowed(self, target: ast.Attribute, scope: Scope) -> bool:
        holder = ast.unparse(target.value)
        if holder.partition(".")[0] == PACKAGE or (scope.path, holder) in self._imported_modules:
            return False
        if target.attr.startswith("__") or _is_of_standard_library(scope.origin_of(holder)):
            return True
        inferred = [each for each in self._infer(target.value, scope) if self._owners(each, target.attr)]
        candidates = inferred or [each for each in self._all_classes if target.attr in each.attributes]
        return not candidates or any(self._may_assign(scope.path, each, target.attr) for each in candidates)

    def _may_assign(self, path: str, of_class: Class, name: str) -> bool:
        is_record = all(each.is_record for each in self._lineage(of_class))
        if is_record and PurePosixPath(path).parent == PurePosixPath(of_class.path).parent:
            return True
        defined_here = [each for each in self._all_classes if each.path == path]
        owners = self._owners(of_class, name)
        return any(each in owners or of_class in self._lineage(each) for each in defined_here)

    def _owners(self, of_class: Class, name: str) -> list[Class]:
        """Return those of a class and its bases that define the attribute ``name``."""
        return [each for each in self._lineage(of_class) if name in each.attributes]

    def _lineage(self, of_class: Class) -> list[Class]:
        bases = [base for name in of_class.bases if name != of_class.name for base in self._classes.get(name, ())]
        return [of_class, *(each for base in bases for each in self._lineage(base))]

    def _infer(self, node: ast.AST, scope: Scope, steps: int = 0) -> list[Class]:
        """Return the classes to which a value or an annotation leads. A container stands for its items."""
        if steps > STEPS_MAX:
            return []
        origins: list[tuple[ast.AST, Scope]]
        match node:
            case ast.Name("self") if scope.of_class:
                return [scope.of_class]
            case ast.Name(name) if name in scope.origins:
                origins = [(scope.origins[name], scope)]
            case ast.Name(name):
                return self._infer(node, scope.outer, steps) if scope.outer else self._classes.get(name, [])
            case ast.Attribute(container, "get" | "pop" | "setdefault" | "values" | "items"):
                return self._infer(container, scope, steps)
            case ast.Attribute(value, name):
                owners = [owner for each in self._infer(value, scope, steps) for owner in self._owners(each, name)]
                origins = [owner.origins[name] for owner in owners if name in owner.origins]
            case ast.Call(function):
                return self._infer(function, scope, steps)
            case _:
                return [each for part in ast.iter_child_nodes(node) for each in self._infer(part, scope, steps)]
        return [each for origin, its_scope in origins for each in self._infer(origin, its_scope, steps + 1)]


def _add_attribute(of_class: Class, name: str, origin: ast.expr | None, scope: Scope) -> None:
    of_class.attributes.add(name)
    if origin:
        of_class.origins.setdefault(name, (origin, scope))


def _is_record(node: ast.ClassDef, is_compiled: bool) -> bool:
    methods = [each for each in node.body if isinstance(each, Function) and each.name not in CONSTRUCTORS]
    if RECORD_DECORATORS.isdisjoint(map(_name_of, node.decorator_list)):
        return is_compiled and not methods
    statements = [statement for method in methods for statement in _statements(method.body)]
    return not any(_is_part_of_self(target) for statement in statements for target, _ in _targets(statement))


def _statements(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield the statements of one scope: also those in blocks, but not those in functions and classes."""
    for statement in body:
        yield statement
        if not isinstance(statement, ast.ClassDef | Function):
            for block in ("body", "handlers", "cases", "orelse", "finalbody"):
                if hasattr(statement, block):
                    yield from _statements(getattr(statement, block))


def _targets(statement: ast.stmt) -> list[tuple[ast.expr, ast.expr | None]]:
    """Return what a statement assigns or deletes, each with its annotation or value."""
    match statement:
        case ast.Assign(targets, value):
            return [pair for target in targets for pair in _unpacked(target, value)]
        case ast.AnnAssign(target, origin) | ast.For(target, origin) | ast.AsyncFor(target, origin):
            return _unpacked(target, origin)
        case ast.AugAssign(target):
            return [(target, None)]
        case ast.Delete(targets):
            return [(target, None) for target in targets]
        case ast.With(items) | ast.AsyncWith(items):
            return [(each.optional_vars, each.context_expr) for each in items if each.optional_vars]
        case ast.Expr(ast.Call(function, [holder, ast.Constant(str(name)), _])) if _name_of(function) in SETTERS:
            return [(ast.Attribute(holder, name), None)]
    return []


def _unpacked(target: ast.expr, value: ast.expr) -> list[tuple[ast.expr, ast.expr | None]]:
    if not isinstance(target, ast.Tuple | ast.List):
        return [(target, value)]
    is_paired = isinstance(value, ast.Tuple) and len(value.elts) == len(target.elts)
    values = value.elts if isinstance(value, ast.Tuple) and is_paired else [value] * len(target.elts)
    return [pair for part, its_value in zip(target.elts, values, strict=True) for pair in _unpacked(part, its_value)]


def _is_of_standard_library(origin: ast.expr | None) -> bool:
    """Whether it names or calls a class of the standard library, as ``threading.local()`` does."""
    match origin.func if isinstance(origin, ast.Call) else origin:
        case ast.Attribute(ast.Name(module), name) if module in sys.stdlib_module_names:
            return isinstance(getattr(import_module(module), name, None), type)
    return False


def _is_self(node: ast.expr) -> bool:
    return isinstance(node, ast.Name) and node.id in ("self", "cls")


def _is_part_of_self(node: ast.expr) -> bool:
    return isinstance(node, ast.Attribute | ast.Subscript) and (_is_self(node.value) or _is_part_of_self(node.value))


def _name_of(node: ast.expr) -> str:
    """Return the name of a base, a decorator or a function, without its module and its arguments."""
    return ast.unparse(node).partition("(")[0].partition("[")[0].rpartition(".")[2]
