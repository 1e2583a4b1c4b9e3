"""Shapes of classes without fields: a deque, a path, a URL, a secret, or a class with an encoding of its own."""

import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any

from zmqcluster.errors import EncodeError
from zmqcluster.native.newer_types import is_fingerprinting
from zmqcluster.native.shapes.shape import FieldError, Shape
from zmqcluster.support.private_names import changed_in

COLLECTIONS = (Counter, OrderedDict, defaultdict, deque)  # need no declaration
EMPTY_WHEN_CALLED = (bool, int, float, str, bytes, list, tuple, dict, set, frozenset, *COLLECTIONS)
ENCODED = "$encoded"  # the name of the only part of a CustomShape, which no field can have
FROZEN = "#frozen"  # this OrderedDict stands for a frozendict
SECRET = "secret_value"  # the name of the part that tools do not show
# What a defaultdict may call, by name. Declared classes are added with their tags.
FACTORIES: dict[str, Any] = {cls.__name__: cls for cls in (*EMPTY_WHEN_CALLED, Decimal)}

Take = Callable[[Any], Sequence[object]]
Make = Callable[..., object]
Recipe = tuple[tuple[str, ...], Take, Make]  # the names of the parts come first


class LibraryShape(Shape):
    """``take(value)`` returns the parts, and ``make(cls, *parts)`` the value."""

    def __init__(self, cls: type[Any], names: tuple[str, ...], take: Take, make: Make) -> None:
        super().__init__(cls, names)
        self.take = take
        self.make = make

    def take_parts_with(self, take: Take) -> None:
        self.take = take

    def values(self, value: Any) -> Sequence[object]:
        return self.take(value)

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        cls = frozendict if self.cls is OrderedDict and FROZEN in others else self.cls
        return self.make(cls, *[fields[name] for name in self.names])


class FrozenDictShape(LibraryShape):
    """A frozendict is sent as an OrderedDict with the fact FROZEN, so that release 0.10 can read its items."""

    def __init__(self) -> None:
        super().__init__(frozendict, *_ITEMS)

    def values(self, value: Any) -> Sequence[object]:
        if is_fingerprinting():
            raise EncodeError("message", "a frozendict is left out of this fingerprint")
        return super().values(value)

    def further(self, value: Any) -> tuple[dict[str, object], dict[str, object]]:
        return {FROZEN: True}, {}


def library_shape(cls: type[Any]) -> LibraryShape | None:
    """Return the shape of ``cls``, if it is one of the known classes. Only pydantic's and paths may be subclassed."""
    for base in cls.__mro__:
        name = f"{base.__module__.partition('.')[0]}.{base.__name__}"
        if name in _KNOWN and (base is cls or name.startswith(("pydantic", "pathlib"))):
            if _KNOWN[name] is _URL:
                _check_url_class(cls)
            return LibraryShape(cls, *_KNOWN[name])
    return None


def _factory_name(value: defaultdict[Any, Any]) -> str | None:
    factory = value.default_factory
    name = next((name for name, each in FACTORIES.items() if each is factory), None)
    if name is None and factory is not None:
        raise EncodeError(
            "message",
            f"the default_factory of a defaultdict is a class such as list, or a declared one, not {factory!r}: "
            "take a dict, and its setdefault()",
        )
    return name


def _call(cls: type[Any], *parts: object) -> object:
    return cls(*parts)


def _secret(cls: type[Any], secret: object) -> object:
    value = object.__new__(cls)
    sys.modules["pydantic.types"].Secret.__init__(value, secret)  # not that of a subclass, which may validate
    return value


def _url(cls: type[Any], text: str) -> object:
    """Return a URL whose constraints are not checked again, and whose empty path stays empty.

    Pydantic has no public way to do that: each constructor validates.
    """
    core = sys.modules["pydantic_core"]
    kind = core.MultiHostUrl if hasattr(cls, "hosts") else core.Url
    url = kind(text)
    value = object.__new__(cls)
    value._url = url if str(url) == text else kind(text, preserve_empty_path=True)
    return value


def _check_url_class(cls: type[Any]) -> None:
    """Raise ConfigError unless the class still keeps its URL in the attribute that ``_url`` sets."""
    if not hasattr(_url(cls, "https://example.org/"), "scheme"):
        raise changed_in("pydantic", f"{cls.__name__}._url")


_TEXT: Recipe = (("text",), lambda value: (str(value),), _call)
_ITEMS: Recipe = (("items",), lambda value: (dict(value),), lambda cls, items: cls({**items}))
_URL: Recipe = (("text",), lambda value: (str(value),), _url)
_SECRET: Recipe = ((SECRET,), lambda value: (value.get_secret_value(),), _secret)
_KNOWN: dict[str, Recipe] = {
    "collections.Counter": _ITEMS,
    "collections.OrderedDict": _ITEMS,
    "collections.defaultdict": (
        ("items", "factory"),
        lambda value: (dict(value), _factory_name(value)),
        lambda cls, items, factory: cls(None if factory is None else FACTORIES[factory], items),
    ),
    "collections.deque": (("items", "maxlen"), lambda value: (list(value), value.maxlen), _call),
    "builtins.bytearray": (("bytes",), lambda value: (bytes(value),), lambda cls, content: cls(b"" + content)),
    "builtins.complex": (("real", "imag"), lambda value: (value.real, value.imag), _call),
    "fractions.Fraction": (("numerator", "denominator"), lambda value: value.as_integer_ratio(), _call),
    "zoneinfo.ZoneInfo": (("key",), lambda value: (value.key,), _call),
    "pathlib.PurePath": _TEXT,
    **{f"ipaddress.IPv{version}{kind}": _TEXT for version in (4, 6) for kind in ("Address", "Network", "Interface")},
    **{f"pydantic.{name}": _URL for name in ("AnyUrl", "PostgresDsn", "MongoDsn", "NatsDsn")},
    "pydantic_core.Url": _TEXT,
    "pydantic_core.MultiHostUrl": _TEXT,
    **{f"pydantic.{name}": _SECRET for name in ("Secret", "SecretStr", "SecretBytes")},
    "pydantic.NameEmail": (("name", "email"), lambda value: (value.name, value.email), _call),
    "pydantic.ByteSize": (("bytes",), lambda value: (int(value),), _call),
}


# --- a class with ``message(cls, encode=, decode=)``, whose only part is what ``encode`` returns


def hook_advice(cls: type[Any]) -> str:
    return f"register it with zc.message({cls.__name__}, encode=..., decode=...)"


class CustomShape(Shape):
    is_newer = True

    def __init__(self, cls: type[Any], encode: Callable[[Any], object], decode: Callable[[Any], object]) -> None:
        super().__init__(cls, (ENCODED,))
        self._encode = encode
        self._decode = decode

    def values(self, value: Any) -> Sequence[object]:
        function = f"the encode function of {self.cls.__qualname__}"
        try:
            encoded = self._encode(value)
        except Exception as error:
            raise EncodeError("message", f"{function} raised {error!r:.300}") from error
        if type(encoded) is self.cls:
            raise EncodeError("message", f"{function} must return another type, such as bytes")
        return (encoded,)

    def missing(self, name: str) -> FieldError:
        return FieldError(f"{self.cls.__qualname__} has a decode function, but this value was encoded by its fields")

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        function = f"the decode function of {self.cls.__qualname__}"
        try:
            value = self._decode(fields[ENCODED])
        except Exception as error:
            raise FieldError(f"{function} raised {type(error).__name__}") from error
        if not isinstance(value, self.cls):
            raise FieldError(f"{function} returned a {type(value).__name__}")
        return value
