"""Names of the attributes that a hook such as ``__post_init__`` may use, read from its bytecode.

The search covers the hook, and the methods of its class and the functions of its module that it may call.
"""

from __future__ import annotations

import dis
from collections.abc import Iterable, Iterator
from functools import cached_property, lru_cache, partialmethod, singledispatchmethod
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any

__all__ = ["assigned_names", "may_change", "mentioned_names", "names_in"]

SETTERS = frozenset(("__setattr__", "setattr", "__dict__"))
OF_ATTRIBUTES = frozenset(("LOAD_ATTR", "LOAD_METHOD", "STORE_ATTR", "DELETE_ATTR"))
UNREAD = (property, cached_property, partialmethod, singledispatchmethod)


def assigned_names(cls: type[Any], hooks: Iterable[Any]) -> frozenset[str]:
    """Return ``x`` of each ``self.x = ...`` and ``object.__setattr__(self, "x", ...)``."""
    return frozenset(name for code in _reachable(cls, hooks) for name in _assigned(code) if not name.startswith("__"))


@lru_cache(64)
def mentioned_names(cls: type[Any], method: str) -> frozenset[str]:
    """Return each name and text in the code of a method."""
    return names_in(cls, [getattr(cls, method)])


def names_in(cls: type[Any], functions: Iterable[Any]) -> frozenset[str]:
    """Return each name and text in the code of these functions of ``cls``."""
    codes = _reachable(cls, functions)
    found = [each for code in codes for each in (*code.co_names, *code.co_consts)]
    found += [part for each in found if isinstance(each, tuple | frozenset) for part in each]
    return frozenset(each for each in found if isinstance(each, str))


def may_change(cls: Any, method: str, names: Iterable[str]) -> bool:
    """Whether a method may change one of these attributes: it names one, or ``self`` gets to code that is not read.

    Nodes and clients compare the answer, so it must not depend on the version of Python.
    """
    mentioned, function = mentioned_names(cls, method), getattr(cls, method)
    if not isinstance(function, FunctionType) or not mentioned.isdisjoint({*names, *SETTERS}):
        return True
    members = [vars(owner)[name] for owner in _own_classes(cls) for name in mentioned & vars(owner).keys()]
    if any(isinstance(each, UNREAD) or hasattr(each, "__wrapped__") for each in members):
        return True
    codes = [each.__code__ for each in (function, *members) if isinstance(each, FunctionType)]
    return any(_passes_on(part, own) for code in codes for own in code.co_varnames[:1] for part in _with_inner(code))


def _passes_on(code: CodeType, own: str) -> bool:
    """Whether the variable ``own`` is used for more than its attributes and ``super()``."""
    loading = "DEREF" if own in code.co_cellvars + code.co_freevars else "LOAD_FAST"
    instructions = (each for each in dis.get_instructions(code) if each.opname not in ("EXTENDED_ARG", "COPY"))
    for load, use in pairwise(instructions):
        loaded = load.argval if isinstance(load.argval, tuple) else (load.argval,)
        is_bare_super = use.opname == "LOAD_SUPER_ATTR" and not (use.arg or 0) & 2
        if loading in load.opname and own in (loaded[:-1] if is_bare_super or use.opname in OF_ATTRIBUTES else loaded):
            return True
    return False


def _own_classes(cls: type[Any]) -> list[type[Any]]:
    return [each for each in cls.__mro__ if not each.__module__.startswith(("pydantic.", "zmqcluster.otp."))]


def _reachable(cls: type[Any], hooks: Iterable[Any]) -> set[CodeType]:
    found: set[CodeType] = set()
    classes = _own_classes(cls)
    waiting = list(hooks)
    while waiting:
        function = waiting.pop()
        code = getattr(function, "__code__", None)
        if not isinstance(code, CodeType) or code in found:
            continue
        waiting.append(getattr(function, "__wrapped__", None))
        for part in _with_inner(code):
            found.add(part)
            for name in part.co_names:
                waiting += [each for owner in classes if callable(each := vars(owner).get(name))]
                called = getattr(function, "__globals__", {}).get(name)
                if isinstance(called, FunctionType) and called.__module__ == function.__module__:
                    waiting.append(called)
    return found


def _with_inner(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _with_inner(constant)


def _assigned(code: CodeType) -> Iterator[str]:
    own = code.co_varnames[:1]
    has_setter = not SETTERS.isdisjoint(code.co_names)
    for before, instruction in pairwise(dis.get_instructions(code)):
        name = instruction.argval
        loaded = before.argval[-1:] if isinstance(before.argval, tuple) else (before.argval,)
        is_text = has_setter and instruction.opname == "LOAD_CONST" and type(name) is str
        is_key = is_text and isinstance(before.argval, str) and before.argval in SETTERS  # self.__dict__["x"] = ...
        if is_key or (loaded == own and (is_text or instruction.opname == "STORE_ATTR")):
            yield name
