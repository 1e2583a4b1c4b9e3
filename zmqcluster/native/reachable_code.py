"""Names of the attributes that a hook such as ``__post_init__`` may use, read from its bytecode.

The search covers the hook, and the methods of its class and the functions of its module that it may call.
"""

import dis
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any

SETTERS = frozenset(("__setattr__", "setattr", "__dict__"))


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
