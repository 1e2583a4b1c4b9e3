"""Masking of secrets in the values and error texts that a node shows to an operator.

A secret is recognised by its type (those of pydantic, see readable_state.py), by the name under which it is stored, or
by its place in a text, such as the password of a URL. Source: SafeExceptionReporterFilter of Django.
"""

from dataclasses import fields, is_dataclass
from typing import Any

from zmqcluster.native.shapes.custom_shape import ENCODED
from zmqcluster.support.constants import MASK
from zmqcluster.support.secret_text import is_secret_name, masked_text

UNNAMED = ("$fields", ENCODED)


def masked(value: Any) -> Any:
    """Return a result of ``readable_value`` without its secrets, in the types of JSON."""
    if is_dataclass(value) and not isinstance(value, type):
        value = {"$class": type(value).__name__} | {each.name: getattr(value, each.name) for each in fields(value)}
    if isinstance(value, dict):
        # UNNAMED parts were saved without their names, so any of them may be a secret.
        return {
            masked_text(str(name)): MASK if name in UNNAMED or is_secret_name(name) else masked(part)
            for name, part in value.items()
        }
    if isinstance(value, list | tuple | set | frozenset):
        parts = [masked(part) for part in value]
        is_pair = len(parts) == 2 and is_secret_name(parts[0]) and " " not in parts[0]  # such as an HTTP header
        return [parts[0], MASK] if is_pair else parts
    return value if value is None or isinstance(value, int | float) else masked_text(str(value))
