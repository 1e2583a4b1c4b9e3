"""Warns of a class attribute that resembles a setting, such as ``sleep_after``, and so has no effect.

An attribute is the program's own if it is saved, if its value does not suit the setting, if the class also has the
setting, or if the code of the class reads it.
"""

import logging
import re
from datetime import timedelta
from difflib import SequenceMatcher
from typing import Any

from zmqcluster.native.reachable_code import names_in

log = logging.getLogger("zmqcluster.gen_server")

DURATION = (int, float, timedelta)
SETTINGS: dict[str, tuple[type, ...]] = {  # with the types that somebody would assign to each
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
