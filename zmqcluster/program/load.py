"""Applications by name, as the command line takes them: ``module:name``."""

import os
import sys
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from zmqcluster.errors import ConfigError


def load(path: str) -> Any:
    """Return the object ``module:name``.

    Raises:
        ConfigError: ``path`` is malformed, or the object does not exist.
    """
    module, name = parse_path(path)
    found: Any = import_by_name(module)
    for part in name.split("."):
        try:
            found = getattr(found, part)
        except AttributeError:
            raise ConfigError(f"{module} has no {name}") from None
    return found


def parse_path(path: str) -> tuple[str, str]:
    """Return the module and the name of ``module:name``. Raises ConfigError."""
    module, _, name = path.partition(":")
    if not module or not name:
        raise ConfigError(f"an application is written module:name, not {path!r}")
    return module, name


def search_current_folder() -> None:
    """Find modules in the current folder, as ``python -m`` does; the installed program does not."""
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())


def check_module(path: str) -> None:
    """Find the module without importing it, which only the nodes do because of side effects. Raises ConfigError."""
    module, _ = parse_path(path)
    try:
        found = find_spec(module)
    except (ImportError, ValueError):  # of the package that it is in
        found = None
    if found is None:
        raise ConfigError(f"there is no module {module!r} in this folder, and none is installed")


def import_by_name(module: str) -> Any:
    """Import a module. Raises ConfigError."""
    try:
        return import_module(module)
    except ImportError as error:
        raise ConfigError(f"cannot import {module}: {error}") from error
