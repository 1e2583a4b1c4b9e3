"""Server classes: their registry by wire name ``module:qualname``, their checks, and the attributes of their objects.

A class that is defined again under the same name replaces the first. A mistake in a class is raised where it is defined
or first used, so that it cannot crash a server later.

A *near miss* is a class attribute that resembles a setting, such as ``sleep_after``, and so has no effect. It gets a
warning, unless the attribute is the program's own: it is saved, its value does not suit the setting, the class also has
the setting, or the code of the class reads it.
"""

import inspect
import logging
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import timedelta
from difflib import SequenceMatcher, get_close_matches
from functools import lru_cache
from inspect import ismemberdescriptor
from typing import Any, get_args

from zmqcluster.core import CallMethod, CastMethod
from zmqcluster.errors import ConfigError
from zmqcluster.native.annotations import Scope, inner_classes
from zmqcluster.native.declarations import declare
from zmqcluster.native.reachable_code import names_in
from zmqcluster.native.wire_names import wire_name
from zmqcluster.runtime.process import Policy, is_duration

log = logging.getLogger("zmqcluster.gen_server")

ALIKE_MIN = 0.71  # difflib's similarity ratio: "childs" resembles "children"

_servers: dict[str, type[Any]] = {}

DURATION = (int, float, timedelta)
SETTINGS: dict[str, tuple[type, ...]] = {  # each with the types that a user would assign to it
    "mailbox_bound": (int,),
    "mailbox_policy": (str,),
    "hibernate_after_s": DURATION,
}
DURABLE_SETTINGS: dict[str, tuple[type, ...]] = {
    "version": (int,),
    "sleep_after_s": DURATION,
    "once_window_s": DURATION,
    "forget_after_s": DURATION,
    "keep_failed_jobs_s": (*DURATION, type(None)),
    "max_delivery_attempts": (int,),
    "roll_back_refusals": (bool,),
}
UNIT = re.compile(r"_(s|ms|secs?|seconds|mins?|minutes|h|hours|days)$")
TYPO_MIN = 0.92  # difflib's ratio for one missing letter in "version"; "sweep_after" has 0.91 against "sleep_after"

CLASSES_MAX = 256
# Slots of GenServer and StateMachine, which are not part of the state. Python mangles names that begin with ``__``.
MACHINE_SLOTS = ("answers", "event", "postponed", "queue", "saved_events", "timers")
OWN_SLOTS = ("_dest", "_saved", *(f"_StateMachine__{name}" for name in MACHINE_SLOTS))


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


# --- near misses


def warn_of_near_misses(cls: type[Any]) -> None:
    """Log each attribute of a server class that seems to be meant as a setting."""
    own = [each for each in cls.__mro__[:-1] if not each.__module__.startswith("zmqcluster.")]
    attributes = {name: value for each in reversed(own) for name, value in vars(each).items()}
    settings, saved = (SETTINGS, ()) if cls._durable is None else (SETTINGS | DURABLE_SETTINGS, cls._durable.names)
    for name, value in attributes.items():
        if name in saved or name.startswith("_"):
            continue
        for setting, types in settings.items():
            is_near = type(value) in types and setting not in attributes and _resembles(name, setting)
            if is_near and name not in names_in(cls, _functions(own)):
                text = "%s.%s is not a setting, so zmqcluster ignores it. Did you mean %s?"
                log.warning(text, cls.__qualname__, name, setting)


def _resembles(name: str, setting: str) -> bool:
    """Whether the two differ only in their unit, the order of letters, or about one letter."""
    written, meant = UNIT.sub("", name), UNIT.sub("", setting)
    return sorted(written) == sorted(meant) or SequenceMatcher(None, written, meant).ratio() >= TYPO_MIN


def _functions(classes: list[type[Any]]) -> list[Any]:
    """The methods of the classes, also those behind a typed method, a job, a property or a class method."""
    members = [member for each in classes for member in vars(each).values() if hasattr(type(member), "__get__")]
    return [getattr(member, inner, member) for member in members for inner in ("function", "fget", "func", "__func__")]


# --- declarations of a base class that leave its subclasses free to choose their names


def callback[*Ts](method: Callable[[*Ts], Any]) -> Callable[[*Ts], Any]:
    """Tell type checkers that an override may rename the parameters. A ``/`` would also refuse keywords at run time."""
    return method


def untyped(declaration: object) -> Any:
    """Hide the type of a class member from type checkers, so that a subclass may override it with anything."""
    return declaration


# --- the state of a server as a dict: the attributes of its object, also those in ``__slots__``


def attributes_of(server: Any) -> dict[str, Any]:
    """The attributes that have a value, by name."""
    state = dict(vars(server))
    for name, slot in _slots(server.__class__).items():
        with suppress(AttributeError):  # the slot has no value
            state[name] = slot.__get__(server)
    return state


def set_attributes(server: Any, state: dict[str, Any]) -> None:
    """Replace all attributes of ``server``."""
    slots = _slots(server.__class__)
    vars(server).clear()
    vars(server).update((name, value) for name, value in state.items() if name not in slots)
    for name, slot in slots.items():
        if name in state:
            slot.__set__(server, state[name])
        else:
            with suppress(AttributeError):
                slot.__delete__(server)


@lru_cache(CLASSES_MAX)
def _slots(server_class: Any) -> dict[str, Any]:
    """The descriptors of the attributes in ``__slots__``, by name."""
    classes = reversed(server_class.__mro__)
    return {
        name: each
        for cls in classes
        for name, each in vars(cls).items()
        if ismemberdescriptor(each) and name not in OWN_SLOTS
    }
