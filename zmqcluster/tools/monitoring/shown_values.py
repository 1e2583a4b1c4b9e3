"""Redaction of values and error texts for an operator. Every value of a worker's page passes ``ShownValues``.

Rule: without the setting ``inspect_values`` no value is decoded, and an error is reduced to the name of its class.
"""

import json
import re
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from typing import Any

from zmqcluster.errors import DecodeError
from zmqcluster.native.annotations import signature
from zmqcluster.native.shapes.library_shape import ENCODED
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.support.constants import MASK
from zmqcluster.support.secret_text import is_secret_name, masked_text
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.readable_state import readable_value
from zmqcluster.values.plain import CLASS

VALUE_BYTES_MAX = 64 * 1024  # a larger value would block the event loop while it is decoded
TEXT_CHARS_MAX = 4_000
ERROR_CLASS = re.compile(r"\w+(?=: )")

UNNAMED = ("$fields", ENCODED)


def sendable(text: str) -> str:
    """Return the beginning of ``text``, with escapes for lone surrogates."""
    cut = text if len(text) <= TEXT_CHARS_MAX else f"{text[:TEXT_CHARS_MAX]} …"
    return encodable(cut)


class ShownValues:
    """Values of the workers of the class ``server`` as text; None for one that is not shown.

    Attributes:
        hidden_by: "setting"; "format_status", with which a class hides what only it can recognise; or "".
    """

    def __init__(self, server: type[Any], *, is_allowed: bool) -> None:
        self._server = server
        has_own_status = server.format_status.__module__.partition(".")[0] != GenServer.__module__.partition(".")[0]
        self.hidden_by = "setting" if not is_allowed else "format_status" if has_own_status else ""

    def value(self, encoded: bytes, *names: object) -> str | None:
        """Return a value as text. ``names`` are those under which it is stored."""
        return self._text(encoded, lambda value: written(MASK if any(map(is_secret_name, names)) else masked(value)))

    def key(self, key: object, table: str) -> str | None:
        """Return a key of a Table as text."""
        return None if self.hidden_by else sendable(written(MASK if is_secret_name(table) else masked(key)))

    def arguments(self, method: str, encoded: bytes) -> str | None:
        """Return the arguments of a letter or a job by name. Those without a known name are masked."""

        def text_of(value: Any) -> str:
            positional, keywords = value
            named = dict(zip(self._parameters(method), positional, strict=False))
            parts = [f"{name}={written(part)}" for name, part in masked(named | keywords).items()]
            return ", ".join([*parts, *[MASK] * (len(positional) - len(named))])

        return self._text(encoded, text_of)

    def error(self, text: str) -> str:
        """Return an error that was saved as ``Class: text``."""
        if not self.hidden_by:
            return sendable(masked_text(text))
        found = ERROR_CLASS.match(text)
        return found[0] if found else "(not shown)" if text else ""

    def _parameters(self, method: str) -> list[str]:
        function = getattr(getattr(self._server, method, None), "function", None)
        parameters = [*signature(function).parameters.values()][1:] if callable(function) else []
        return [each.name for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]

    def _text(self, encoded: bytes, text_of: Callable[[Any], str]) -> str | None:
        if self.hidden_by:
            return None
        if len(encoded) > VALUE_BYTES_MAX:
            return "(too large to show)"
        try:
            return sendable(text_of(readable_value(encoded)))
        except (DecodeError, TypeError, ValueError, RecursionError):
            return "(cannot be read)"


def written(value: object) -> str:
    """Return a result of ``masked`` as JSON, in which a value of a class is written ``Turn(role="user")``."""
    if isinstance(value, list):
        return f"[{', '.join(map(written, value))}]"
    if not isinstance(value, dict):
        return json.dumps(value, ensure_ascii=False)
    if CLASS not in value:
        return f"{{{', '.join(f'{written(name)}: {written(part)}' for name, part in value.items())}}}"
    fields = ", ".join(f"{name}={written(part)}" for name, part in value.items() if name != CLASS)
    return f"{str(value[CLASS]).rpartition(':')[2]}({fields})"


# --- masking of secrets
#
# A secret is recognised by its type (those of pydantic, see readable_state.py), by the name under which it is stored,
# or by its place in a text, such as the password of a URL. Source: SafeExceptionReporterFilter of Django.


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
