"""Mutability of the values of hashable classes, for the search for the shared parts of a durable state.

An unhashable value is always mutable. A hashable one may be mutable too: a Struct of msgspec, a dataclass with
``eq=False``, or an instance of a class with its own ``encode`` and ``decode``.
"""

import sys
from enum import Enum, IntEnum
from typing import Any

from zmqcluster.native.message_types import MESSAGE_TYPES
from zmqcluster.native.shapes.library_shape import CustomShape
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_shapes import is_attrs, is_struct


class Mutability(IntEnum):
    """The numbers are also in durable/held_replies.pxi."""

    ATOMIC = 0  # an enum member, a UUID, or anything that is not saved
    FROZEN = 1  # it cannot change, but it may contain mutable objects
    MUTABLE = 2


def mutability_of(cls: type[Any]) -> Mutability:
    """Return whether the saved form of an instance of a hashable class can change."""
    if issubclass(cls, Enum):
        return Mutability.ATOMIC
    if hasattr(cls, "__dataclass_params__"):
        is_frozen = cls.__dataclass_params__.frozen
    elif is_struct(cls):
        is_frozen = cls.__struct_config__.frozen
    elif is_model(cls):
        is_frozen = cls.model_config.get("frozen", False)
    elif is_attrs(cls):
        frozen = sys.modules["attr"].make_class("Frozen", [], frozen=True)  # attrs has no public flag
        is_frozen = cls.__setattr__ is frozen.__setattr__
    elif cls in MESSAGE_TYPES and isinstance(MESSAGE_TYPES[cls].shape, CustomShape):
        is_frozen = False
    else:
        return Mutability.ATOMIC
    return Mutability.FROZEN if is_frozen else Mutability.MUTABLE
