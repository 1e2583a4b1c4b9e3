"""State of a server as a dict: the attributes of its object, also those in ``__slots__``."""

from contextlib import suppress
from functools import lru_cache
from inspect import ismemberdescriptor
from typing import Any

CLASSES_MAX = 256
# Slots of GenServer and StateMachine, which are not part of the state. Python mangles names that begin with ``__``.
MACHINE_SLOTS = ("answers", "event", "postponed", "queue", "saved_events", "timers")
OWN_SLOTS = ("_dest", "_saved", *(f"_StateMachine__{name}" for name in MACHINE_SLOTS))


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
