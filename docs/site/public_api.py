"""The public API as a list of entries, each with its signature and its docstring.

The pages of the reference are written from these entries, and a test checks that they describe every parameter.
"""

import ast
import dataclasses
import inspect
import re
from annotationlib import Format, get_annotations
from collections import ChainMap
from collections.abc import Iterator
from functools import cache, cached_property
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, get_origin

import zmqcluster
from docs.site.topics import INTERNAL, NOT_CONSTRUCTED, ONLY, TOPICS

PACKAGE = Path(zmqcluster.__file__).parent
SECTION = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n((?:    .*\n?|\n(?=    ))+)", re.MULTILINE)
ITEM = re.compile(r"^    (\S.*?):[ \n](.*(?:\n {8}.*)*)", re.MULTILINE)
FIELD = re.compile(r"{0\.(\w+)(?:![rs])?(?::[^}]*)?}")  # in the docstring of an error, which is its message
VALUES = {  # these have no docstring of their own
    "Child": "A child of a supervisor: a server class, a tuple of a class and its arguments, or a ``ChildSpec``.",
    "Destination": (
        "The receiver of a message: a pid, a local name, ``(name, node)``, an alias, or a name in a registry."
    ),
    "Strategy": (
        'Which children a supervisor restarts when one exits: only that child (``"one_for_one"``), all children '
        '(``"one_for_all"``), or that child and those started after it (``"rest_for_one"``).'
    ),
    "TIMEOUT": "The message that a server's ``handle_info`` receives when its idle timeout has expired.",
    "sys.DONE": "A debug function that ``sys.install`` has added to a server returns this value to remove itself.",
    "erpc.Outcome": "The outcome of ``erpc.multicall`` on one node: ``Returned`` or ``Failed``.",
    "inspect.Order": "The orders in which ``inspect.processes`` can sort its result.",
}


@dataclasses.dataclass(frozen=True)
class Entry:
    """A public module, class, function, method, property or value."""

    name: str  # as the reference shows it, such as "Bus.publish"
    kind: str  # "module", "class", "function", "method", "property" or "data"
    text: str
    parameters: tuple[str, ...] = ()  # as in the source, such as "timeout_s: float = 5.0" or "*"
    result: str = ""
    is_async: bool = False
    is_error: bool = False
    bases: tuple[str, ...] = ()  # of an error

    @cached_property
    def parameter_names(self) -> list[str]:
        return [found[1] for each in self.parameters if (found := re.match(r"\**(\w+)", each))]


def entries_of(title: str) -> Iterator[Entry]:
    """Yield the entries of one page of ``TOPICS``, in reading order."""
    for path in TOPICS[title].split():
        module, _, name = path.rpartition(".")
        if module:
            is_returned = module.startswith(("bus.", "durable.", "stores."))  # no program imports such a class
            thing = getattr(import_module(f"zmqcluster.{module}"), name)
            yield from _entries(name if is_returned else path, thing, is_callable=not is_returned)
        else:
            yield from _entries(name, getattr(zmqcluster, name, None) or import_module(f"zmqcluster.{name}"))


def split_sections(text: str) -> Iterator[tuple[str, Any]]:
    """Yield the parts of a docstring: ``("", prose)``, ``("Returns", text)``, or ``("Args", {name: text})``."""
    position = 0
    for section in SECTION.finditer(text):
        yield "", text[position : section.start()]
        position = section.end()
        if section[1] in ("Returns", "Yields"):
            yield section[1], " ".join(section[2].split())
        else:
            yield section[1], {name: " ".join(meaning.split()) for name, meaning in ITEM.findall(section[2])}
    yield "", text[position:]


def _entries(name: str, thing: Any, *, is_callable: bool = True) -> Iterator[Entry]:
    if name in VALUES:
        yield Entry(name, "data", VALUES[name])
    elif isinstance(thing, ModuleType):
        # The rest of a package's docstring lists its files.
        yield Entry(name, "module", _text(thing).partition("\n\n")[0])
        for member in thing.__all__:
            if member not in INTERNAL.get(name, "").split():
                yield from _entries(f"{name}.{member}", getattr(thing, member))
    elif isinstance(thing, type) and get_origin(thing) is None:
        yield _class_entry(name, thing, is_callable)
        if not issubclass(thing, BaseException):  # whose members only build its message
            yield from _members(name, thing)
    else:
        yield _function_entry(name, "function", thing)


def _class_entry(name: str, cls: type, is_callable: bool) -> Entry:
    if issubclass(cls, BaseException):
        fields = getattr(cls, "FIELDS", ())
        text = re.sub(r"(?<=\.){0\.\w+}", "", _text(cls))  # a sentence that only some messages have
        bases = tuple(base.__name__ for base in cls.__bases__)
        return Entry(name, "class", FIELD.sub(r"{\1}", text), tuple(fields), is_error=True, bases=bases)
    if not is_callable or name in NOT_CONSTRUCTED:
        return Entry(name, "class", _text(cls))
    if (stub := _stub_of(cls)) is not None:
        return Entry(name, "class", _text(cls), _stub_parameters(stub))
    if "__dataclass_fields__" in vars(cls):
        types = ChainMap(*(get_annotations(base, format=Format.STRING) for base in cls.__mro__))
        parameters = tuple(_field(each, types[each.name]) for each in dataclasses.fields(cls) if each.init)
    else:
        is_own = getattr(cls.__init__, "__module__", "").startswith("zmqcluster")
        parameters = _parameters(cls.__init__) if is_own else getattr(cls, "_fields", ())
    return Entry(name, "class", _text(cls), parameters)


def _members(name: str, cls: type) -> Iterator[Entry]:
    """Yield the methods and properties of a class, with those that it inherits from classes that are not public."""
    hidden = set(INTERNAL.get(name, "").split())
    hidden.update(*(items for head, items in split_sections(_text(cls)) if head == "Attributes"))  # described there
    for base in cls.__mro__:
        if base is not cls and (not base.__module__.startswith("zmqcluster") or base in _public_classes()):
            return
        for member, value in vars(base).items():
            is_shown = name not in ONLY or member in ONLY[name].split()
            if member.startswith(("_", "test_")) or member in hidden or not is_shown:
                continue
            hidden.add(member)
            value = getattr(value, "function", getattr(value, "__func__", value))  # of @call or @classmethod
            is_override = any(hasattr(parent, member) for parent in base.__mro__[1:])
            if is_override and not getattr(value, "__doc__", None):
                continue  # the base class describes it
            if isinstance(value, property | cached_property) or (inspect.isgetsetdescriptor(value) and value.__doc__):
                yield Entry(f"{name}.{member}", "property", _text(value))
            elif callable(value) and not isinstance(value, type):
                yield _function_entry(f"{name}.{member}", "method", value)


def _function_entry(name: str, kind: str, function: Any) -> Entry:
    if (stub := _stub_of(function)) is not None:
        result = ast.unparse(stub.returns) if stub.returns else ""
        is_async = isinstance(stub, ast.AsyncFunctionDef)
        return Entry(name, kind, _text(function), _stub_parameters(stub), result, is_async)
    result = _shown(get_annotations(function, format=Format.STRING).get("return", ""))
    awaited = re.fullmatch(r"Coroutine\[Any, Any, (.*)\]", result)
    is_async = bool(awaited) or inspect.iscoroutinefunction(function)
    return Entry(name, kind, _text(function), _parameters(function), awaited[1] if awaited else result, is_async)


def _text(thing: Any) -> str:
    return inspect.cleandoc(thing.__doc__ or "")


@cache
def _public_classes() -> set[type]:
    modules = (zmqcluster, import_module("zmqcluster.testing"))
    things = [getattr(module, name) for module in modules for name in module.__all__]
    return {thing for thing in things if isinstance(thing, type)}


# --- signatures


def _parameters(function: Any) -> tuple[str, ...]:
    written: list[str] = []
    parameters = list(inspect.signature(function, annotation_format=Format.STRING).parameters.values())
    for each in parameters:
        if each.kind is each.KEYWORD_ONLY and not any(earlier.startswith("*") for earlier in written):
            written.append("*")
        stars = {each.VAR_POSITIONAL: "*", each.VAR_KEYWORD: "**"}.get(each.kind, "")
        annotation = "" if each.annotation is each.empty else f": {_shown(each.annotation)}"
        default = "" if each.default is each.empty else f" = {_default(each.default)}"
        written.append(f"{stars}{each.name}{annotation}{default}")
    return tuple(written[1:] if written[:1] in (["self"], ["cls"]) else written)


def _shown(annotation: object) -> str:
    """Return an annotation without the modules of its types. A ``__signature__`` has objects, and no text."""
    if isinstance(annotation, str):
        return annotation.replace("features.", "")  # the module through which ``Bus`` imports its types
    return re.sub(r"\b(?:[a-z_]+\.)+(?=\w)", "", inspect.formatannotation(annotation))


def _field(field: dataclasses.Field[Any], annotation: str) -> str:
    if field.default is not dataclasses.MISSING:
        return f"{field.name}: {annotation} = {_default(field.default)}"
    return f"{field.name}: {annotation}" + ("" if field.default_factory is dataclasses.MISSING else " = ...")


def _default(value: object) -> str:
    """Return a default as Python source, or ``...`` if it has no short form that is the same in every run."""
    is_literal = isinstance(value, str | bytes | int | float | tuple | None) and len(repr(value)) < 40
    return repr(value) if is_literal and "<" not in repr(value) else "..."


def _stub_parameters(stub: ast.FunctionDef | ast.AsyncFunctionDef) -> tuple[str, ...]:
    def write(argument: ast.arg, default: ast.expr | None = None) -> str:
        return ast.unparse(argument) + ("" if default is None else f" = {ast.unparse(default)}")

    arguments = stub.args
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults
    written = [write(each, default) for each, default in zip(positional, defaults, strict=True)]
    if arguments.vararg or arguments.kwonlyargs:
        written.append(f"*{write(arguments.vararg) if arguments.vararg else ''}")
    written += map(write, arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    if arguments.kwarg:
        written.append(f"**{write(arguments.kwarg)}")
    return tuple(written[1:] if written[:1] in (["self"], ["cls"]) else written)


def _stub_of(thing: Any) -> ast.FunctionDef | ast.AsyncFunctionDef | None:
    """Return the declaration of a compiled function or constructor, which has no annotations at run time."""
    module = getattr(thing, "__module__", None) or getattr(getattr(thing, "__objclass__", None), "__module__", None)
    return _stubs().get(f"{module}.{getattr(thing, '__qualname__', '')}")


@cache
def _stubs() -> dict[str, ast.FunctionDef | ast.AsyncFunctionDef]:
    """Return the declarations of all compiled modules by their full names. Of overloads, the last is the plain call."""
    found = {}
    for source in PACKAGE.rglob("*.pyx"):
        if (stub := source.with_suffix(".pyi")).exists():
            module = ".".join(source.relative_to(PACKAGE.parent).with_suffix("").parts)
            found.update(_declarations(ast.parse(stub.read_text(encoding="utf-8")), module))
    return found


def _declarations(parent: ast.Module | ast.ClassDef, prefix: str) -> Iterator[tuple[str, Any]]:
    for node in parent.body:
        if isinstance(node, ast.ClassDef):
            yield from _declarations(node, f"{prefix}.{node.name}")
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield (prefix if node.name in ("__init__", "__new__") else f"{prefix}.{node.name}"), node
