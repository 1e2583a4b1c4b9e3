"""Declarations of a base class that leave its subclasses free to choose their names."""

from collections.abc import Callable
from typing import Any


def callback[*Ts](method: Callable[[*Ts], Any]) -> Callable[[*Ts], Any]:
    """Tell type checkers that an override may rename the parameters. A ``/`` would also refuse keywords at run time."""
    return method


def untyped(declaration: object) -> Any:
    """Hide the type of a class member from type checkers, so that a subclass may override it with anything."""
    return declaration
