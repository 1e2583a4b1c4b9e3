"""Server classes of this interpreter by their wire name ``module:qualname``, and the checks of a server class.

A class that is defined again under the same name replaces the first. A mistake in a class is raised where it is defined
or first used, so that it cannot crash a server later.
"""

import inspect
from collections.abc import Iterable
from difflib import get_close_matches
from functools import lru_cache
from typing import Any, get_args

from zmqcluster.core import CallMethod, CastMethod
from zmqcluster.errors import ConfigError
from zmqcluster.native.annotations import Scope, inner_classes
from zmqcluster.native.declarations import declare
from zmqcluster.native.wire_names import wire_name
from zmqcluster.runtime.process import Policy, is_duration

ALIKE_MIN = 0.71  # difflib's similarity ratio: "childs" resembles "children"

_servers: dict[str, type[Any]] = {}


def register_server_class(cls: type[Any]) -> None:
    """Register the class, for ``resolve_server``."""
    _servers[wire_name(cls)] = cls


def resolve_server(name: str) -> type[Any]:
    """The server class with this wire name. Raises ConfigError if this interpreter has not imported it."""
    try:
        return _servers[name]
    except KeyError:
        raise ConfigError(f"no server class {name!r}: every program that runs it must import its module") from None


def declare_methods(cls: type[Any], local: Scope) -> None:
    """Declare the classes that the annotations of typed methods name, also of those of a mixin."""
    for each in cls.__mro__:
        is_declared = each is not cls and hasattr(each, "_behaviour_table")
        is_ours = each.__module__.startswith("zmqcluster.") and not each.__module__.startswith("zmqcluster.demo")
        for method in () if is_declared or is_ours else vars(each).values():
            if isinstance(method, CallMethod | CastMethod):
                declare(inspect.unwrap(method.function), {**local, **inner_classes(each)})


def check_methods(cls: type[Any], base: type[Any]) -> None:
    """Raises ConfigError for a typed method that hides an attribute of ``base``, which is GenServer."""
    for name, value in vars(cls).items():
        if isinstance(value, CallMethod | CastMethod) and name in vars(base):
            kind = "call" if isinstance(value, CallMethod) else "cast"
            raise ConfigError(f"{cls.__qualname__}.{name} cannot be a {kind}: every server has a {name!r} of its own")


def check_settings(cls: type[Any], base: type[Any]) -> None:
    """Raises ConfigError for an ``__init__``, which is never called, and for invalid class settings."""
    for each in cls.__mro__:
        if "__init__" in vars(each) and issubclass(each, base):
            raise ConfigError(f"{each.__qualname__}.__init__ is never run: a server is set up by its init(self, ...)")
    bound, policy, idle_s = cls.mailbox_bound, cls.mailbox_policy, cls.hibernate_after_s
    if bound is not None and not (type(bound) is int and bound >= 1):
        raise ConfigError(f"{cls.__qualname__}.mailbox_bound is None or an int of at least 1, not {bound!r}")
    if policy not in get_args(Policy):
        raise ConfigError(f"{cls.__qualname__}.mailbox_policy is one of {get_args(Policy)}, not {policy!r}")
    if idle_s is not None and not is_duration(idle_s):
        raise ConfigError(f"{cls.__qualname__}.hibernate_after_s is None or at least 0, not {idle_s!r}")


def misspelt(server: Any, callback: str, base: Any) -> str:
    """Return the end of a message about a missing ``callback``, if the server has a method with a similar name."""
    cls: Any = type(server)
    return _misspelt(cls, callback, base)


@lru_cache(64)  # a server may get many messages that it does not expect
def _misspelt(cls: type[Any], callback: str, base: type[Any]) -> str:
    found = alike(callback, (name for name in dir(cls) if not hasattr(base, name)))
    return f"; is {found} misspelt?" if found else ""


def alike(name: str, names: Iterable[str]) -> str | None:
    """Return the one of ``names`` that ``name`` may be a misspelling of, or the other way round."""
    found = get_close_matches(name, list(names), 1, ALIKE_MIN)
    return found[0] if found else None
