"""Imports that need an extra of the package, such as ``zmqcluster[dashboard]``."""

from collections.abc import Iterator
from contextlib import contextmanager

from zmqcluster.errors import ConfigError


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Turn an ImportError of the block into a ConfigError that says how to install ``extra``."""
    try:
        yield
    except ImportError as error:
        raise ConfigError(f"this needs an extra: pip install 'zmqcluster[{extra}]' ({error})") from error
