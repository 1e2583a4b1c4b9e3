"""Message types: the classes whose values can be sent to other nodes, each with its tag on the wire.

A class has one tag and a tag one class, the same on every node and until the OS process ends. The default tag is
``module:qualname``. If a module is reloaded, or a notebook cell runs again, the tag belongs to the new class; values of
the old one can still be sent. A class is registered by ``@message``, or by an annotation: see declarations.py.
"""

import sys
from collections.abc import Callable, Sequence
from dataclasses import fields, is_dataclass, replace
from enum import Enum, Flag
from typing import Any, overload

from zmqcluster import exits
from zmqcluster.errors import ConfigError
from zmqcluster.native.annotations import Scope, local_names, signature
from zmqcluster.native.extension_types import TO_PAYLOAD
from zmqcluster.native.json_number import NUMBER_SHAPE, NUMBER_TAG, Number
from zmqcluster.native.shapes.library_shape import (
    COLLECTIONS,
    EMPTY_WHEN_CALLED,
    FACTORIES,
    CustomShape,
    FrozenDictShape,
    hook_advice,
    library_shape,
)
from zmqcluster.native.shapes.model_shape import ModelShape, is_model
from zmqcluster.native.shapes.numpy_shapes import numpy_classes, numpy_shape
from zmqcluster.native.shapes.record_shapes import DataclassShape, TupleShape, has_fields, record_shape
from zmqcluster.native.shapes.shape import FieldError, Shape
from zmqcluster.native.wire_names import wire_name
from zmqcluster.support.frozen import frozen, has_deferred_init

Hook = Callable[[Any], Any]

TAG_BYTES_MAX = 255
FIXED_ENCODINGS = (*EMPTY_WHEN_CALLED, type(None), bytearray, memoryview)


@frozen
class MessageType:
    """A registered class. A value is encoded as ``[tag, *fields]``, an enum member as ``[tag, member name]``."""

    tag: str
    cls: type
    field_names: tuple[str, ...] | None  # None for an enum
    by_keyword: bool = False  # the fields are not the first positional parameters of the class
    shape: Shape | None = None  # of a program's class. The fields of the package's own are frozen, and have no notes
    is_declared: bool = False  # by an annotation alone
    is_of_field: bool = False  # it may be a field class of newer_types.py
    has_entries: bool = False  # see ``with_entries``
    constructor: Callable[..., object] | None = None  # with ``by_keyword``: it is called in place of the class

    @property
    def is_newer(self) -> bool:
        """Whether release 0.4.0 cannot encode the class, however it is declared."""
        return self.shape is not None and self.shape.is_newer

    @property
    def may_be_of_bus(self) -> bool:
        """Whether only a Bus or a store may have declared the class: declarations.py knows."""
        return self.is_declared and self.is_of_field

    def build(self, values: Sequence[object]) -> object:
        """Return the value with these fields, by position. The ``__init__`` of a class without a shape checks them."""
        if self.shape is not None:
            return self.shape.by_position(values)
        if self.by_keyword and self.field_names is not None:
            return (self.constructor or self.cls)(**dict(zip(self.field_names, values, strict=True)))
        return self.cls(*values)

    def build_problem(self, error: Exception) -> str:
        """Return the text of the DecodeError after ``build`` has raised ``error``, which may show no value."""
        if isinstance(error, FieldError):
            return str(error)
        return f"{self.tag} refuses its fields: {type(error).__name__}"

    def takes_count(self, count: int) -> bool:
        """Whether a value without names may have this many fields: it may lack new ones."""
        expected = 1 if self.field_names is None else len(self.field_names)
        return count == expected or (count < expected and self.shape is not None)

    def flags_name(self, value: Any) -> str | None:
        """Return the name of a combination of flags, such as ``READ|WRITE``; None if ``value`` is none."""
        if not isinstance(value, Flag):
            return None
        names, rest = [], value._value_
        for member in sorted(value, key=lambda member: member._value_):
            if member is not None and member._name_ in type(value).__members__:
                names.append(str(member._name_))
                rest &= ~member._value_
        return "|".join([*names, str(rest)] if rest or not names else names)

    def flags_of(self, name: str) -> object | None:
        """Return the combination of flags with this name; None if there is none."""
        if not issubclass(self.cls, Flag):
            return None
        members, number = self.cls.__members__, 0
        try:
            for part in name.split("|"):
                number |= members[part]._value_ if part in members else int(part)
            return self.cls(number)
        except (ValueError, TypeError):
            return None

    def member_problem(self, name: str) -> str:
        """Return the text of the DecodeError for a member that the enum lacks."""
        is_named = self.cls.__name__ in self.tag
        return f"{self.tag!r}{'' if is_named else f' ({self.cls.__qualname__})'} has no member {name!r}"


MESSAGE_TYPES: dict[type, MessageType] = {}
MESSAGE_TYPES_BY_TAG: dict[str, MessageType] = {}
COMPILED_TYPES: dict[type, object] = {}  # the caches of the compiled codec
COMPILED_TYPES_BY_TAG: dict[str, object] = {}
STR_TYPES: set[type] = set()
# The program's classes with ``@message`` whose annotations declarations.py has yet to read, with their local names.
UNREAD_MESSAGES: list[tuple[type, Scope]] = []


def register_message[T](cls: type[T], tag: str | None = None) -> type[T]:
    """Register ``cls``, so that its values can be sent: a dataclass, a pydantic model, a NamedTuple or an enum.

    Classes of attrs and Structs of msgspec count as dataclasses.

    A class needs no registration if the annotation of a durable attribute, of a typed method, or of a field of a
    registered class names it. Returns ``cls``.

    Args:
        cls: this class only; subclasses need a registration of their own.
        tag: its name on the wire, by default ``module:qualname``.
    Raises:
        ConfigError: it is no such class, or the class or the tag is registered already.
    """
    message_type = _message_type(cls, _chosen_tag(cls, tag), False)
    if message_type is None:
        raise ConfigError(f"values of {cls!r} cannot be sent: make it a @dataclass, or {hook_advice(cls)}")
    _register(message_type)
    return cls


def _chosen_tag(cls: type, tag: str | None) -> str:
    if not isinstance(cls, type):
        raise ConfigError(f"{cls!r} is not a class")
    chosen = wire_name(cls) if tag is None else tag
    if not isinstance(chosen, str) or not 0 < len(chosen.encode(errors="replace")) <= TAG_BYTES_MAX:
        raise ConfigError(f"a tag has 1 to {TAG_BYTES_MAX} bytes, not {chosen!r}")
    return chosen


def _register(message_type: MessageType) -> None:
    cls = message_type.cls
    known = MESSAGE_TYPES.get(cls)
    if known is not None and not known.is_declared and known.tag != message_type.tag:
        raise ConfigError(f"{cls!r} is registered already, as {known.tag!r}")
    _check_free(message_type.tag, cls)
    _enter(message_type)
    if message_type.shape is not None:
        UNREAD_MESSAGES.append((cls, local_names(cls)))


def with_entries[T](cls: type[T]) -> type[T]:
    """Decorator of a message of this package whose last field is a list of tuples that hold the program's values.

    An element of such a tuple that the receiver cannot decode arrives as ``Undecoded``, and the rest arrives intact.
    """
    _enter(replace(MESSAGE_TYPES[cls], has_entries=True))
    return cls


def register_declared(cls: type, *, is_of_field: bool = False) -> bool:
    """Register a class that an annotation names, unless it is registered. Return whether its values can be sent."""
    if cls not in MESSAGE_TYPES and cls not in STR_TYPES:
        message_type = _message_type(cls, wire_name(cls), True)
        if message_type is None:
            return False
        holder = MESSAGE_TYPES_BY_TAG.get(message_type.tag)
        if holder is None or holder.is_declared or _is_same_definition(holder.cls, cls):
            _enter(replace(message_type, is_of_field=is_of_field))
    return cls in MESSAGE_TYPES


def register_numpy() -> None:
    """Register the arrays and scalars of numpy, except for what the program has registered. Raises ImportError."""
    for tag, cls in numpy_classes().items():
        if tag not in MESSAGE_TYPES_BY_TAG:
            shape = numpy_shape(cls)
            message_type = MessageType(tag, cls, shape.names, shape=shape, is_declared=True)
            if cls not in STR_TYPES:
                MESSAGE_TYPES.setdefault(cls, message_type)
            MESSAGE_TYPES_BY_TAG[tag] = message_type


def can_register(cls: type) -> bool:
    """Whether values of ``cls`` can be sent once it is registered or declared."""
    is_tuple = issubclass(cls, tuple) and hasattr(cls, "_fields")
    return issubclass(cls, Enum) or has_fields(cls) or is_model(cls) or is_tuple or library_shape(cls) is not None


def _enter(message_type: MessageType) -> None:
    if message_type.is_newer:
        message_type = replace(message_type, is_of_field=True)
    cls, tag = message_type.cls, message_type.tag
    MESSAGE_TYPES[cls] = MESSAGE_TYPES_BY_TAG[tag] = message_type
    COMPILED_TYPES.pop(cls, None)
    COMPILED_TYPES_BY_TAG.pop(tag, None)
    if message_type.shape is not None:
        FACTORIES[tag] = cls


def _is_same_definition(one: type, other: type) -> bool:
    return (one.__module__, one.__qualname__) == (other.__module__, other.__qualname__)


def _check_free(tag: str, cls: type) -> None:
    """Raise ConfigError if another class has the tag, except an older definition of ``cls``."""
    known = MESSAGE_TYPES_BY_TAG.get(tag)
    if known is None or known.is_declared or _is_same_definition(holder := known.cls, cls):
        return
    hint = ""
    if wire_name(holder) == wire_name(cls):
        hint = ": the main program is imported too, which defines the class twice; move the class to another module"
    raise ConfigError(f"the tag {tag!r} is taken by {holder!r}{hint}")


def register_signal(cls: type, tag: str) -> None:
    """Register a compiled class. Its fields are ``__match_args__``, the positional parameters of ``__init__``."""
    names: tuple[str, ...] = cls.__match_args__  # type: ignore[attr-defined]
    MESSAGE_TYPES[cls] = MESSAGE_TYPES_BY_TAG[tag] = MessageType(tag, cls, names)


@overload
def message[T](
    cls: type[T],
    *,
    tag: str | None = None,
    encode: Callable[[T], object] | None = None,
    decode: Callable[[Any], T] | None = None,
) -> type[T]: ...
@overload
def message[T](
    *, tag: str | None = None, encode: Hook | None = None, decode: Hook | None = None
) -> Callable[[type[T]], type[T]]: ...
def message[T](
    cls: type[T] | None = None, *, tag: str | None = None, encode: Hook | None = None, decode: Hook | None = None
) -> type[T] | Callable[[type[T]], type[T]]:
    """Decorate a class so that its instances can be sent to other nodes and stored.

    The class can be a dataclass, a pydantic model, an attrs class, a msgspec struct, a named tuple or an enum. A class
    needs no decorator if it appears in the annotation of a durable attribute, of a typed method, or of a field of a
    registered class.

    Example::

        @zc.message
        @dataclass
        class Tick:
            symbol: str
            price: float

    Args:
        cls: The class. Subclasses must be decorated separately. Omit it in order to pass options, as in
            ``@zc.message(tag="tick")``.
        tag: The class's name in messages. Defaults to ``module:qualname``.
        encode: For any other kind of class, a function that converts an instance to a value that can be sent, such as
            bytes. It may run in any thread.
        decode: The function that converts that value back to an instance. It may run in any thread.
    Raises:
        ConfigError: The class is not supported, or the class or the tag is already registered.
    """
    if cls is None:
        return lambda decorated: message(decorated, tag=tag, encode=encode, decode=decode)
    if encode is None and decode is None:
        return register_message(cls, tag)
    chosen = _chosen_tag(cls, tag)
    if not callable(encode) or not callable(decode):
        raise ConfigError(f"encode and decode must both be functions, not {encode!r} and {decode!r}")
    if cls in FIXED_ENCODINGS or cls in TO_PAYLOAD or cls.__module__.startswith("zmqcluster."):
        raise ConfigError(f"the encoding of {cls.__qualname__} cannot be replaced")
    shape = CustomShape(cls, encode, decode)
    _register(MessageType(chosen, cls, shape.names, shape=shape))
    return cls


def register_stand_in(cls: type, stand_in: type) -> None:
    """Send values of ``cls`` as ``stand_in``, a registered class whose fields are attributes of ``cls``."""
    MESSAGE_TYPES[cls] = MESSAGE_TYPES[stand_in]


def register_str(cls: type[str]) -> None:
    """Register a subclass of str, so that its values can be sent. They arrive as plain str.

    Raises:
        ConfigError: ``cls`` is not a subclass of str.
    """
    if not (isinstance(cls, type) and issubclass(cls, str)):
        raise ConfigError(f"{cls!r} is not a subclass of str")
    STR_TYPES.add(cls)
    if cls in MESSAGE_TYPES and MESSAGE_TYPES[cls].is_declared:
        del MESSAGE_TYPES[cls]
        COMPILED_TYPES.pop(cls, None)


def _message_type(cls: type, tag: str, is_declared: bool) -> MessageType | None:
    if issubclass(cls, Enum):
        return MessageType(tag, cls, None, is_declared=is_declared)
    is_own = cls.__module__.startswith("zmqcluster.") and not cls.__module__.startswith("zmqcluster.demo")
    if is_own and is_declared:
        return None
    shape = None if is_own else _shape_of(cls)
    positional = None if is_declared else _positional_type(cls, tag)
    if shape is None:
        return positional
    if positional is not None:
        shape.make_notes_optional()
    return MessageType(tag, cls, shape.names, shape=shape, is_declared=is_declared)


def is_mapped(cls: type) -> bool:
    """Whether ``cls`` is a table of SQLAlchemy or SQLModel: its values belong to a session, and no copy would work."""
    if "sqlalchemy.orm" not in sys.modules:
        return False
    sqlalchemy = sys.modules["sqlalchemy"]
    try:
        return any(sqlalchemy.inspect(base, raiseerr=False) is not None for base in cls.__mro__)
    except sqlalchemy.orm.exc.UnmappedClassError:  # it is mapped later, by DeferredReflection
        return True


def _shape_of(cls: type) -> Shape | None:
    if is_mapped(cls):
        return None
    if is_dataclass(cls):
        return DataclassShape(cls)
    if is_model(cls):
        return ModelShape(cls)
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return TupleShape(cls)
    return library_shape(cls) or record_shape(cls)


def _positional_type(cls: type, tag: str) -> MessageType | None:
    """Return the type that nodes without notes have: of an immutable class whose constructor takes its fields."""
    names = _immutable_fields(cls)
    if names is None:
        return None
    if has_deferred_init(cls) and names == vars(cls)["__match_args__"]:  # ``signature`` would generate the method
        return MessageType(tag, cls, names)
    parameters = signature(cls).parameters
    required = {name for name, parameter in parameters.items() if parameter.default is parameter.empty}
    if not required <= set(names) <= parameters.keys():
        return None
    leading = list(parameters.values())[: len(names)]
    by_keyword = any(p.name != name or p.kind is p.KEYWORD_ONLY for p, name in zip(leading, names, strict=True))
    return MessageType(tag, cls, names, by_keyword)


def _immutable_fields(cls: Any) -> tuple[str, ...] | None:
    if is_dataclass(cls):
        parameters: Any = getattr(cls, "__dataclass_params__", None)  # a base class may have them
        return tuple(field.name for field in fields(cls) if field.compare) if parameters.frozen else None
    if issubclass(cls, tuple):
        return getattr(cls, "_fields", None)
    settings = getattr(cls, "model_config", {})  # of pydantic
    if settings.get("frozen") and settings.get("extra") != "allow":
        return tuple(cls.model_fields)
    return None


MESSAGE_TYPES[Number] = MESSAGE_TYPES_BY_TAG[NUMBER_TAG] = MessageType(
    NUMBER_TAG, Number, NUMBER_SHAPE.names, shape=NUMBER_SHAPE
)

for _collection in COLLECTIONS:
    register_message(_collection, f"python.{_collection.__name__}")
# It counts as declared, so that a program may give it an encoding of its own.
MESSAGE_TYPES[frozendict] = replace(
    MESSAGE_TYPES_BY_TAG["python.OrderedDict"], cls=frozendict, shape=FrozenDictShape(), is_declared=True
)

for _reason in (
    exits.Normal,
    exits.Shutdown,
    exits.Kill,
    exits.Killed,
    exits.NoProcess,
    exits.NoConnection,
    exits.TimedOut,
    exits.NameConflict,
    exits.NameLost,
    exits.Superseded,
    exits.BadReturn,
    exits.Crashed,
):
    register_message(_reason, f"exit.{_reason.__name__}")
_enter(replace(MESSAGE_TYPES[exits.Crashed], by_keyword=True, constructor=exits.Crashed._from_wire))
