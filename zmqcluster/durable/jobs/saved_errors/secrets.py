"""Masking of the secrets in an exception, before it is stored.

The *message* of an exception is its text. *Content* is any other text in it, such as the body of a response. Both lose
what looks like a credential. A message also loses the query values and the tokens of its URLs, because libraries put
the URL of a request there. Content keeps those, because a job may need them.
"""

import json
import re
from contextlib import suppress
from typing import Any

from zmqcluster.native.shapes.record_fields import has_fields, record_fields
from zmqcluster.support.constants import MASK
from zmqcluster.support.secret_text import is_secret_name, masked_text

TEXT_LENGTH_MAX = 1_000
SCANNED_LENGTH_MAX = 8 * TEXT_LENGTH_MAX  # a secret that is cut in two would not be recognised
NAME = re.compile(r"_*(?:auth|pwd|request_?headers)", re.IGNORECASE)
HEADER = re.compile(r"auth(?!enticate)|(?<!idempotency-)key|session|signature|jwt", re.IGNORECASE)
IN_TEXT = (
    re.compile(r"(://)[^\s/?\"']{1,700}(?=@)"),  # a user name may be an API key
    re.compile(r"\b([sr]k[-_])[\w-]{16,}"),
    re.compile(r"(?i)\b((?:authorization|cookie|api-key): )[^\r\n\"']+"),
    re.compile(r"(?i)(header value:? b?['\"])[^\r\n\"']+"),
    re.compile(r"(?i)(--(?:password|token|secret|api-key)(?: |', '))[^\s\"']+"),
)
IN_MESSAGE = (
    re.compile(r"([?&][\w.%\[\]-]{1,100}=)[^\s&\"')>]+"),
    re.compile(r"(input_value=).{1,200}(?=, input_type=)"),  # pydantic
)
URL = re.compile(r"(?:://|\burl: )[^\s\"']+")
TOKEN_IN_PATH = re.compile(r"(?<=[^/]/)(?=[\w:%-]*[A-Z])(?=[\w:%-]*[a-z])[\w:%-]{24,}")  # as in the URL of a webhook


def text_of(error: BaseException) -> str:
    """Return the text of an error without secrets, even if its ``__str__`` raises or has lone surrogates."""
    try:
        text = f"{error}, first {_summary(error.exceptions[0])}" if isinstance(error, ExceptionGroup) else str(error)
        return masked_message(text[:SCANNED_LENGTH_MAX])[:TEXT_LENGTH_MAX].encode(errors="replace").decode()
    except Exception:
        return f"<a {type(error).__name__} whose __str__ raises>"


def _summary(error: BaseException) -> str:
    """Describe an error in a group. The ``repr`` of a library's error is avoided: it may show a request's headers."""
    is_plain = type(error).__repr__ is BaseException.__repr__ and all(type(each) in (str, int) for each in error.args)
    return repr(error) if is_plain else f"{type(error).__name__}({text_of(error)!r})"


def masked_message(text: str) -> str:
    """Return an error's message without credentials, the values in URL queries, and the tokens in URL paths."""
    text = masked_content(text)
    for pattern in IN_MESSAGE:
        text = pattern.sub(rf"\1{MASK}", text)
    return URL.sub(lambda url: TOKEN_IN_PATH.sub(MASK, url[0]), text)


def masked_content(text: str) -> str:
    """Return ``text`` without credentials. JSON stays JSON."""
    if text.lstrip().startswith(("{", "[")):
        with suppress(ValueError, RecursionError):
            parsed = json.loads(text)
            masked = _masked_json(parsed)
            return text if masked == parsed else json.dumps(masked)
    for pattern in IN_TEXT:
        text = pattern.sub(rf"\1{MASK}", text)
    return masked_text(text)


def _masked_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: MASK if is_secret(name, part) else _masked_json(part) for name, part in value.items()}
    if isinstance(value, list):
        return [_masked_json(part) for part in value]
    return masked_content(value) if isinstance(value, str) else value


def is_secret(name: object, value: object) -> bool:
    """Whether a value is a secret by its name. A number, such as ``token_count``, is none."""
    name = name.decode("latin-1") if isinstance(name, bytes) else name
    if value is None or isinstance(value, int | float) or not isinstance(name, str) or " " in name:
        return False
    return is_secret_name(name) or NAME.fullmatch(name) is not None


def is_secret_header(name: str) -> bool:
    return is_secret_name(name) or HEADER.search(name) is not None


def has_secret(value: Any) -> bool:
    """Whether a value that can be encoded, such as a model, has a secret anywhere."""
    if hasattr(value, "get_secret_value"):
        return True
    if has_fields(type(value)):
        value = {each.name: getattr(value, each.name) for each in record_fields(type(value))}
    elif hasattr(value, "_asdict"):
        value = value._asdict()
    elif hasattr(value, "__pydantic_fields_set__"):
        value = vars(value)
    if isinstance(value, dict):
        return any(is_secret(name, part) or has_secret(part) for name, part in value.items())
    if isinstance(value, list | tuple | set | frozenset):
        return any(map(has_secret, value))
    if isinstance(value, int):
        return False
    text = str(value)
    return masked_content(text) != text
