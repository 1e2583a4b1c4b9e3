"""Fingerprints: hashes of a step's arguments and callee, and of the running release, which a later attempt compares.

The arguments themselves are not stored. The fingerprints of steps are a stored format, with these rules:

- A fingerprint is the same in every OS process, whatever the order of a dict or a set.
- It leaves out fields that have their default, so a deploy may add a field to a class.
- It leaves out what cannot be encoded, such as a client or a handle.
- It leaves out *undeclared* classes, also if a Bus has sent or received them. A deploy may declare one, so a saved
  fingerprint that differs is tried with and without each class of the arguments.

Every step has a first fingerprint. That leaves out what release 0.3.0 cannot encode, such as an array: a job that began
there must find it unchanged. Some steps have *further* ones, which count only if the saved step has them too. They are
the last fields of its row, and a release ignores those that it does not know.

- The *full* fingerprint also covers such arguments, and those of a ``partial``.
- Release 0.5.0 included an undeclared class in it if its Bus had met that class. So if a step has such an argument, its
  full fingerprint is saved in another field.
- The *callee* is the worker, or the object, whose method the step calls. The name of the method is not compared, just
  as that of a function is not.

The digest of a *release* tells the code that this process runs from that of another deploy. It covers the Python files
of the program and its libraries. It depends neither on their paths nor on their times, so it is the same on each host.
It covers the imported modules, the lazily imported top-level ones, and the other files in the folder of each such
package: Django imports an app's tasks.py only for its first task. It does not cover the environment.

A *mark* stands for a release and the code of one job, which a notebook or a test may change without changing a file.
"""

import dataclasses
import hashlib
import inspect
import sys
from collections.abc import Callable, Collection, Iterable
from functools import cache, cached_property, lru_cache, partial
from importlib.util import find_spec
from itertools import islice
from pathlib import Path
from types import FunctionType, MethodType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from zmqcluster.core import encode, hash64
from zmqcluster.durable.jobs.row_format import StepRecord
from zmqcluster.errors import EncodeError
from zmqcluster.native.declarations import without_undeclared
from zmqcluster.native.message_types import MESSAGE_TYPES
from zmqcluster.native.newer_types import refuses_field_classes, without_newer_types
from zmqcluster.native.shapes.library_shape import CustomShape
from zmqcluster.runtime.introspection import bytecode_of
from zmqcluster.support.lazy_imports import lazy_packages_of_program

PLAIN = frozenset((type(None), bool, int, float, str, bytes))
DEPTH_MAX = 16  # what is nested more deeply is not compared
CLASSES_MAX = 256  # classes whose defaults are cached
EMPTY: dict[object, object] = {list: [], dict: {}, set: set(), tuple: ()}  # the defaults that common factories make
NO_DEFAULT = object()
LEFT_OUT = b"?"  # stands for a value that cannot be encoded
COMBINATIONS_MAX = 256  # the combinations of classes that are tried: all those of eight classes

# A release leaves out these packages: which of their modules are imported depends on what the node has done.
IGNORED_PACKAGES = (sys.stdlib_module_names | {"zmqcluster"}) - {"__main__"}
OF_BUILD = "_sysconfigdata"  # this module of the standard library is missing from that list


class FurtherFingerprints(NamedTuple):
    """The further fingerprints of one step. Each is 0 if the step has none."""

    full: int
    callee: int
    has_undeclared: bool = False  # among the arguments that ``full`` covers

    def stored(self) -> tuple[int, int, int]:
        """Return these three fields of a StepRecord."""
        return (0, self.full, self.callee) if self.has_undeclared else (self.full, 0, self.callee)

    def has_other_callee(self, saved: StepRecord) -> bool:
        return self.callee != 0 and saved.callee_fingerprint not in (0, self.callee)


def fingerprint(arguments: tuple[Any, ...]) -> int:
    """Return the first fingerprint of a step's arguments. It is never negative: such numbers mark sleeps and waits."""
    return _first_fingerprint(arguments)[0]


def full_fingerprint(arguments: tuple[Any, ...]) -> int:
    """Return a fingerprint that includes all that this release can encode, and the arguments of a ``partial``."""
    return _full_fingerprint(arguments)[0]


def step_fingerprints(function: Any, arguments: tuple[Any, ...]) -> tuple[int, FurtherFingerprints | None]:
    """Return the first fingerprint of a step, and the further ones if it has any."""
    first, is_complete = _first_fingerprint(arguments)
    callee = 0 if type(function) is FunctionType else _callee_fingerprint(function)
    if is_complete and not binds_arguments(function):
        return first, FurtherFingerprints(0, callee) if callee else None
    full, undeclared = _full_fingerprint(_all_arguments(function, arguments))
    return first, FurtherFingerprints(full, callee, bool(undeclared))


def has_same_arguments(
    saved: StepRecord, function: Any, arguments: tuple[Any, ...], first: int, further: FurtherFingerprints | None
) -> bool:
    """Whether a step with these fingerprints fits its record, whichever classes were declared or published then."""
    saved_full = saved.full_fingerprint or saved.declared_fingerprint
    if saved.fingerprint == first:
        if further is None or further.full in (0, saved_full):
            return True
    elif not _fits(saved.fingerprint, partial(_first_variant, arguments)):
        return False
    return saved_full == 0 or _fits(saved_full, partial(_full_variant, _all_arguments(function, arguments)))


def _all_arguments(function: Any, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return what the full fingerprint of a step covers."""
    if binds_arguments(function):
        return (*function.args, *arguments, function.keywords)
    return (*arguments, {})


def _first_fingerprint(arguments: tuple[Any, ...]) -> tuple[int, bool]:
    """Also return whether it leaves nothing out."""
    if PLAIN.issuperset(map(type, arguments)):
        try:
            return hash64(encode(arguments)) >> 1, True
        except EncodeError:
            pass  # the other arguments are compared below
    canonical = without_newer_types(_canonical, arguments, DEPTH_MAX)
    return hash64(canonical) >> 1, LEFT_OUT not in canonical


def _full_fingerprint(arguments: tuple[Any, ...]) -> tuple[int, list[type]]:
    """Also return the undeclared classes that it leaves out."""
    canonical, undeclared = without_undeclared(lambda: _canonical(arguments, DEPTH_MAX))
    return hash64(canonical) >> 1, undeclared


class _Variant:
    """The arguments as an earlier OS process may have seen them. It notes the classes that could have differed too."""

    def __init__(self, left_out: frozenset[type], published: frozenset[type]) -> None:
        self.left_out = left_out  # although they can be encoded now
        self.published = published  # undeclared classes that are included, as in release 0.5.0
        self.encoded: dict[type, None] = {}
        self.refused: list[type] = []

    def includes(self, cls: type) -> bool:
        """Called for each value that can be encoded."""
        if cls in MESSAGE_TYPES and cls not in self.published:
            self.encoded[cls] = None
        return cls not in self.left_out


def _first_variant(arguments: tuple[Any, ...], variant: _Variant) -> bytes:
    return without_newer_types(_canonical, arguments, DEPTH_MAX, variant)


def _full_variant(arguments: tuple[Any, ...], variant: _Variant) -> bytes:
    canonical, variant.refused = without_undeclared(
        lambda: _canonical(arguments, DEPTH_MAX, variant), variant.published
    )
    return canonical


def _fits(saved: int, canonical_of: Callable[[_Variant], bytes]) -> bool:
    """Whether a variant of the arguments has the fingerprint ``saved``. Those with the fewest changes come first."""
    changes: list[tuple[frozenset[type], frozenset[type]]] = [(frozenset(), frozenset())]
    for left_out, published in islice(changes, COMBINATIONS_MAX):  # the list grows meanwhile
        variant = _Variant(left_out, published)
        if hash64(canonical_of(variant)) >> 1 == saved:
            return True
        further = [(left_out | {cls}, published) for cls in variant.encoded]
        further += [(left_out, published | {cls}) for cls in variant.refused]
        changes += [each for each in further if each not in changes[:COMBINATIONS_MAX]]
    return False


def _callee_fingerprint(function: Any) -> int:
    """Return 0 for a function, and for a method of an object that cannot be encoded, such as a client."""
    while type(function) is partial:
        function = function.func
    callee = function.__self__ if type(function) is MethodType else function
    if type(callee).__module__.startswith("zmqcluster."):  # only workers count: a pid changes with each restart
        worker = getattr(callee, "called_worker", None)
        return 0 if worker is None else hash64(encode(tuple(worker))) >> 1
    canonical, _ = without_undeclared(lambda: _canonical(callee, DEPTH_MAX))
    return 0 if canonical == LEFT_OUT else hash64(canonical) >> 1


def binds_arguments(function: Any) -> bool:
    """The cast of a worker is a ``partial`` too, but what it binds is not the program's."""
    return type(function) is partial and not hasattr(function, "enqueue")


def _canonical(value: Any, depth: int, variant: _Variant | None = None) -> bytes:
    """Return bytes that are equal for equal values."""
    cls: Any = type(value)
    if not depth:
        return b""
    if cls is tuple or cls is list:
        return b"[%b]" % b",".join(_canonical_parts(value, depth - 1, variant))
    if cls is dict and depth > 1:
        parts = _canonical_parts((*value, *value.values()), depth - 2, variant)
        return b"{%b}" % b",".join(sorted(map(b"[%b,%b]".__mod__, zip(parts, parts[len(parts) // 2 :], strict=False))))
    if cls is dict or cls is set or cls is frozenset:
        return b"{%b}" % b",".join(sorted(_canonical_parts(value, depth - 1, variant)))
    try:
        encoded = encode(value)
    except EncodeError:
        if binds_arguments(value) and not refuses_field_classes():
            return _canonical((value.args, value.keywords), depth - 1, variant)
        return LEFT_OUT
    if variant is not None and not variant.includes(cls):
        return LEFT_OUT
    if cls in PLAIN or (defaults := _defaults(cls)) is None:
        return encoded
    fields = {name: _canonical(getattr(value, name, None), depth - 1, variant) for name in defaults}
    for name, default in defaults.items():
        if default is not NO_DEFAULT and fields[name] == _canonical(default, depth - 1, variant):
            del fields[name]
    return encode(sorted(fields.items()))


def _canonical_parts(parts: Collection[Any], depth: int, variant: _Variant | None) -> list[bytes]:
    if depth and variant is None and PLAIN.issuperset(map(type, parts)):
        try:
            return list(map(encode, parts))
        except EncodeError:
            pass  # the others are compared below
    return [_canonical(each, depth, variant) for each in parts]


@lru_cache(CLASSES_MAX)
def _defaults(cls: Any) -> dict[str, Any] | None:
    """Return the default of each field of a class, such as a dataclass; None for a class without fields."""
    registered = MESSAGE_TYPES.get(cls)
    if registered is not None and isinstance(registered.shape, CustomShape):  # its ``encode`` says what counts
        return None
    if dataclasses.is_dataclass(cls):
        return {
            each.name: EMPTY.get(each.default_factory, NO_DEFAULT)
            if each.default is dataclasses.MISSING
            else each.default
            for each in dataclasses.fields(cls)
        }
    if hasattr(cls, "_field_defaults"):
        return {name: cls._field_defaults.get(name, NO_DEFAULT) for name in cls._fields}
    if hasattr(cls, "model_fields"):
        return {
            name: EMPTY.get(each.default_factory, NO_DEFAULT)
            if each.is_required() or each.default_factory
            else each.default
            for name, each in cls.model_fields.items()
        }
    if registered is None or not registered.is_newer:
        return None
    if hasattr(cls, "__attrs_attrs__"):
        return {each.name: _default_of(each.default, sys.modules["attr"].NOTHING) for each in cls.__attrs_attrs__}
    if hasattr(cls, "__struct_fields__"):
        defaults = dict.fromkeys(cls.__struct_fields__, NO_DEFAULT)
        for name, default in zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__), strict=False):
            defaults[name] = _default_of(default, sys.modules["msgspec"].NODEFAULT)
        return defaults
    return None


def _default_of(default: Any, missing: object) -> Any:
    """Return the value of a default of attrs or msgspec."""
    if default is missing:
        return NO_DEFAULT
    if type(default).__name__ == "Factory":
        return EMPTY.get(default.factory, NO_DEFAULT)
    return default


# --- the release


class Release:
    def __init__(self, module_names: Iterable[str]) -> None:
        self._module_names = list(module_names)
        self._marks: WeakKeyDictionary[object, int] = WeakKeyDictionary()

    @cached_property
    def digest(self) -> str:
        """The first use reads the files."""
        names = sorted(name for name in self._module_names if name.partition(".")[0] not in IGNORED_PACKAGES)
        paths = dict.fromkeys(path for name in names if not name.startswith(OF_BUILD) for path in _files_of(name))
        digest = hashlib.blake2b(digest_size=8)
        for path in paths:
            digest.update(_source_of(path))
        return digest.hexdigest()

    def mark_of(self, function: Callable[..., Any]) -> int:
        """Return the mark of a job's function: a number of 32 bits, which is never 0."""
        mark = self._marks.get(function)
        if mark is None:
            mark = self._marks[function] = fingerprint((self.digest, *bytecode_of(function))) & 0xFFFF_FFFF | 1
        return mark


@cache
def running_release() -> Release:
    """Return the release with the modules that were imported at the first call."""
    return Release({*sys.modules, *lazy_packages_of_program()})


def _files_of(module_name: str) -> list[Path]:
    file = inspect.getattr_static(sys.modules.get(module_name), "__file__", None)  # getattr would load a lazy module
    if module_name not in sys.modules and module_name.isidentifier():  # lazy, and ``find_spec`` imports no package
        file = getattr(find_spec(module_name), "origin", None)
    if not isinstance(file, str) or not file.endswith(".py"):
        return []
    path = Path(file)
    if path.name != "__init__.py":
        return [path]
    try:
        return sorted(path.parent.glob("*.py"))
    except OSError:
        return [path]


def _source_of(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:  # the file is in an archive, or was removed
        return b""
