"""Node names, pids and refs, and the forms of a destination.

A node is identified by its full name as given, ``name@host`` or ``name@host:port``. Input is parsed once, when it
arrives.
"""

import re
from collections.abc import Awaitable
from functools import lru_cache
from typing import Any, Protocol, runtime_checkable

from zmqcluster.core import register_str
from zmqcluster.errors import ConfigError
from zmqcluster.native.ids import Pid, Ref
from zmqcluster.support.constants import DEFAULT_PORT

__all__ = [
    "NAME_CHARACTERS",
    "Addressee",
    "Destination",
    "NodeName",
    "Pid",
    "Ref",
    "Via",
    "check_registrable",
    "is_name",
    "other_spelling",
]

NAME_CHARACTERS = "letters of ASCII (a-z, A-Z), digits, '_', '-' or '.'"
NAME_CHARS_MAX = 255  # the wire format has one byte for the length

_NAME = re.compile(r"[A-Za-z0-9_.\-]{1,64}")
_HOST = re.compile(r"\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9_.\-]{1,253}")


class NodeName(str):
    """The full name of a node, as a string such as ``orders@10.0.0.7:7101``. An IPv6 host is written in brackets."""

    __slots__ = ()

    @classmethod
    def parse(cls, text: str) -> NodeName:
        """Validate a string, and return it as a ``NodeName``.

        Args:
            text: A name of the form ``name@host`` or ``name@host:port``.
        Raises:
            ConfigError: The text has neither form. The message says which part is wrong.
        """
        if not isinstance(text, str):
            raise ConfigError(f"a node name is a string such as 'orders@10.0.0.7:7101', not {text!r}")
        return cls._parse(text)

    @classmethod
    @lru_cache(maxsize=1024, typed=True)  # discovery finds the same names in each round
    def _parse(cls, text: str) -> NodeName:
        name, at, address = text.partition("@")
        if not at:
            raise ConfigError(f"node name {text!r} lacks '@host': write it like 'orders@10.0.0.7:7101'")
        if not _NAME.fullmatch(name):
            raise ConfigError(f"node name {text!r}: the part before '@' must be 1 to 64 {NAME_CHARACTERS}")
        host, port = _split_address(address)
        if not _HOST.fullmatch(host):
            advice = "; an IPv6 address stands in brackets" if "::" in address else ""
            raise ConfigError(f"node name {text!r}: {host!r} is not a host name or address{advice}")
        if port is not None and not (port.isascii() and port.isdigit() and 1 <= int(port) <= 65535):
            raise ConfigError(f"node name {text!r}: the port is a number from 1 to 65535, not {port!r}")
        if len(text) > NAME_CHARS_MAX:
            raise ConfigError(f"node name {text!r} has more than {NAME_CHARS_MAX} characters")
        return cls(text)

    @property
    def name(self) -> str:
        """The part of the node's name before the ``@``."""
        return self.partition("@")[0]

    @property
    def host(self) -> str:
        """The node's host name or IP address. An IPv6 address is returned without its brackets."""
        return _split_address(self.partition("@")[2])[0].strip("[]")

    @property
    def port(self) -> int | None:
        """The node's port, or None if its name has none."""
        port = _split_address(self.partition("@")[2])[1]
        return None if port is None else int(port)


register_str(NodeName)  # the receiver of a message gets a plain str


def other_spelling(name: str) -> str | None:
    """Return a node's name without the default port if it has that, and with it if it has none; else None.

    The two are different names, but lead to the same address.
    """
    port = _split_address(name.partition("@")[2])[1]
    if port is None:
        return f"{name}:{DEFAULT_PORT}"
    return name.removesuffix(f":{port}") if port == str(DEFAULT_PORT) else None


def _split_address(address: str) -> tuple[str, str | None]:
    if address.startswith("["):
        host, bracket, rest = address.partition("]")
        if rest and not rest.startswith(":"):
            return address, None  # fails the check of the host
        return host + bracket, (rest[1:] if rest else None)
    host, colon, port = address.partition(":")
    return host, port if colon else None


@runtime_checkable
class Addressee(Protocol):
    """An object that finds a pid, such as the handle of a server."""

    def whereis(self) -> Pid | None:
        """Return the pid of the process that this object refers to, or None if there is no such process."""
        ...


@runtime_checkable
class Via(Addressee, Protocol):
    """The interface of a name in a registry, such as ``registry.via(key)``. It is accepted as any destination, and as
    the ``name=`` of a server.

    It corresponds to ``{via, Module, Name}`` in OTP.
    """

    def register(self, pid: Pid) -> Awaitable[None] | None:
        """Register this name. The method may be async.

        Args:
            pid: The process that gets the name.
        """
        ...

    def unregister(self, pid: Pid) -> Awaitable[None] | None:
        """Release this name. The method may be async.

        Args:
            pid: The process that holds the name.
        """
        ...


Destination = Pid | str | tuple[str, str] | Ref | Addressee


def is_name(name: object) -> bool:
    """Whether a server can be started as ``name``. A registry has the methods of a Via, but is not a name."""
    if isinstance(name, str):
        return name != ""
    cls: Any = type(name)
    return _is_name_class(cls) or (isinstance(name, Via) and not hasattr(name, "via"))


def check_registrable(name: object) -> None:
    """Let a Via of this package refuse its key where the program names a server, before the server starts."""
    if (check := getattr(name, "check_registrable", None)) is not None:
        check()


@lru_cache  # checking a class against a protocol takes longer than starting a server
def _is_name_class(cls: Any) -> bool:
    return issubclass(cls, Via) and not hasattr(cls, "via")
