"""Private names of other libraries: how one is read, and the error when a release of the library has changed it.

A private name is used only where the library has no public way. All such uses of one library stand in one module, which
reads them through ``private_attribute``, or checks their behaviour and raises ``changed_in``. Nothing falls back to a
default: a feature that silently stops working is worse than one that is refused.
"""

import sys
from typing import Any
lazy from importlib import metadata  # slow to import, and needed only for an error

from zmqcluster.errors import ConfigError
from zmqcluster.support.constants import VERSION

PYTHON = "Python"  # stands for the standard library, in place of the name of a distribution


def private_attribute(library: str, owner: object, name: str) -> Any:
    """Return the attribute ``name`` of ``owner``, an object of the distribution ``library``.

    Raises:
        ConfigError: the installed version has no such attribute.
    """
    try:
        return getattr(owner, name)
    except AttributeError as error:
        owner_name = getattr(owner, "__name__", type(owner).__name__)
        raise changed_in(library, f"{owner_name}.{name}") from error


def changed_in(library: str, detail: str) -> ConfigError:
    """Return the error for a private ``detail`` that the installed version of the distribution ``library`` lacks."""
    return ConfigError(
        f"zmqcluster {VERSION} relies on {detail}, which is different in {library} {_version_of(library)}. "
        f"Use an earlier version of {library}, or a later one of zmqcluster"
    )


def _version_of(library: str) -> str:
    if library == PYTHON:
        return sys.version.split()[0]
    try:
        return metadata.version(library)
    except metadata.PackageNotFoundError:
        return "(version unknown)"
