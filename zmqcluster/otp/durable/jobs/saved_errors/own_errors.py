"""Exceptions of the program's own classes. A step raises one to give its job a value, such as the URL of a payment.

The job would use a masked value without noticing. So their attributes are stored like a result, except credentials.
"""

from __future__ import annotations

import re
import sys

from zmqcluster.otp.durable.jobs.saved_errors.secrets import masked_message
from zmqcluster.otp.durable.rows.stored_format import encode_value

__all__ = ["is_data", "is_of_program"]

INSTALLED = re.compile(r"/(?:site|dist)-packages/")
CREDENTIAL = re.compile(  # in ``name=repr``
    r"(?:pass(?:word|wd|phrase)|(?:api|access|private|secret|signing)[-_]?key|(?:api|access|refresh|auth)[-_]?token"
    r"""|\b_*(?:auth|pwd|secret)|credential|cookie|header)s?["']?[=:,]|\bauthorization["':]"""
    r"|\b(?:Bearer|Basic) \S{8}|\b[sr]k[-_][\w-]{16}|://[^\s/?]{1,700}@|\bSecret(?:Str|Bytes)?\(",
    re.IGNORECASE,
)
MESSAGES = ("args", "message", "_message", "msg", "__notes__")
SCANNED_BYTES_MAX = 64 * 1024


def is_of_program(cls: type, server: type) -> bool:
    """Whether a class is in the package of the job's server, or in a file that is no installed library."""
    package = str(cls.__module__).partition(".")[0]
    if package == server.__module__.partition(".")[0]:
        return True
    file = getattr(sys.modules.get(cls.__module__), "__file__", "")
    return bool(file) and package not in (*sys.stdlib_module_names, "zmqcluster") and not INSTALLED.search(file)


def is_data(name: str, value: object) -> bool:
    """Whether an attribute is stored as it is. A sentence is not, which may quote the error of a library."""
    items = value if isinstance(value, tuple | list) else [value]
    if any(isinstance(each, Exception) or (name in MESSAGES and _is_sentence_with_secret(each)) for each in items):
        return False
    try:
        return len(encode_value(value)) <= SCANNED_BYTES_MAX and not CREDENTIAL.search(f"{name}={value!r}")
    except Exception:  # it cannot be encoded, or its ``__repr__`` raises
        return False


def _is_sentence_with_secret(value: object) -> bool:
    return isinstance(value, str) and " " in value and masked_message(value[:SCANNED_BYTES_MAX]) != value
