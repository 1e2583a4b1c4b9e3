"""The text of a server's state and messages in the log: names and types, and values only with ``inspect_values``."""

from collections.abc import Callable
from typing import Any

from zmqcluster.core import TIMEOUT, Call, Cast, Down, Exit, current_scheduler
from zmqcluster.native.brief_text import outline
from zmqcluster.otp.server.attributes import attributes_of

TEXT_CHARS_MAX = 4_000  # of a state or a message


def shows_values() -> bool:
    """Return whether the running node has the setting ``inspect_values``."""
    return bool(getattr(current_scheduler().owner, "inspect_values", False))


def message_text(message: Any) -> str:
    """Return the text of a message of the running server, such as ``Call(sign_in(str, str))``."""
    if shows_values():
        return value_text(message)
    is_own = message is TIMEOUT or isinstance(message, Call | Cast | Down | Exit)  # these reprs have no arguments
    return _cut(_safely(repr, message)) if is_own else outline(message)


def state_outline(server: Any) -> str:
    """Return the names and types of a server's attributes, such as ``{api_key: str, users: dict}``."""
    return _cut(f"{{{', '.join(f'{name}: {outline(value)}' for name, value in attributes_of(server).items())}}}")


def value_text(value: Any) -> str:
    """Return the beginning of a value's repr, with recognized secrets masked. Never raises."""
    from zmqcluster.support.secret_text import masked_text  # slow to import

    return masked_text(_cut(_safely(request_text, value)))


def request_text(message: Any) -> str:
    """Return the repr of a message. That of a call or a cast has the values of its arguments here."""
    if not isinstance(message, Call | Cast):
        return repr(message)
    if message.method is None:
        return f"{type(message).__name__}({message.request!r})"
    named = [f"{name}={value!r}" for name, value in (message.keywords or {}).items()]
    return f"{type(message).__name__}({message.method}({', '.join([*map(repr, message.request), *named])}))"


def _safely(text_of: Callable[[Any], str], value: Any) -> str:
    try:
        return text_of(value)
    except Exception as error:
        return f"<{type(value).__qualname__}, whose repr raised {error!r}>"


def _cut(text: str) -> str:
    return text if len(text) <= TEXT_CHARS_MAX else f"{text[:TEXT_CHARS_MAX]}… ({len(text)} characters)"
