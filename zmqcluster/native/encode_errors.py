"""Texts of an EncodeError: the path to the value that cannot be sent (``message.items[3].callback``), and why.

The encoders do not track paths, because nearly all messages can be sent. After an error the message is searched from
the top: the first element that cannot be encoded by itself is the next step of the path.

A path has names of fields and positions. It has no keys of dicts and no elements of sets, because these are values of
the program, and the text of an error reaches logs.
"""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence, Set, ValuesView
from contextlib import suppress
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any

from zmqcluster.errors import EncodeError
from zmqcluster.native.base_values import as_base, lost_content
from zmqcluster.native.message_types import MESSAGE_TYPES, can_register, is_mapped
from zmqcluster.native.shapes.library_shape import hook_advice

ROOT = "message"
STEPS_MAX = 16  # a message that contains itself has an endless path
# Types that are easily converted to one that can be sent; the first match counts.
CONVERSIONS: dict[type, str] = {
    str: "str",
    BaseException: "str",
    bytes: "bytes",
    bytearray: "bytes",
    int: "int",
    float: "float",
    Mapping: "dict",
    Set: "set",
    tuple: "tuple",
    # Not every iterable: a table yields only the names of its columns, and a graph only its nodes.
    Sequence: "list",
    Iterator: "list",
    ValuesView: "list",
}
# The methods by which tables and arrays of other libraries return their values; the first match counts.
EXPORTS = ("to_pydict", "to_pylist", "to_dicts", "tolist", "to_list", "to_dict")


def path_to_problem(
    value: object, depth: int, is_unencodable: Callable[[object, int], bool], *, is_for_bus: bool = False
) -> str:
    """Return the path from ``value`` to the element that cannot be sent.

    Args:
        value: the value that could not be encoded.
        depth: its nesting.
        is_unencodable: whether encoding this value at this depth fails.
        is_for_bus: whether subclasses of dict and list are encoded as their base.
    """
    path = ROOT
    for _ in range(STEPS_MAX):
        if is_for_bus and type(value) not in (dict, list, *MESSAGE_TYPES):
            value = as_base(value) or value
        failing = next((part for part in _parts(value) if is_unencodable(part[1], depth + 1)), None)
        if failing is None:
            return path
        step, value, is_key = failing
        if is_key:
            return f"a key of {path}"
        path, depth = path + step, depth + 1
    return path + "…"


def describe_problem(value: object) -> str:
    """Return the reason why a value of this type cannot be sent, and what to do."""
    from pathlib import PurePath  # a seventh of the time of ``import zmqcluster``

    cls: Any = type(value)
    name = _name_of(cls)
    if is_mapped(cls):
        return f"{name} is a table of SQLAlchemy, whose rows belong to a session: take its key, or a model of no table"
    if isinstance(value, PurePath):
        return f"a value of type {name} cannot be encoded: take str(...) of it"
    if name == "zmqcluster.bus.message.Message":
        return "a Message is the envelope in which a value has arrived: take its value"
    if can_register(cls):
        return not_registered(cls)
    problem = f"a value of type {name} cannot be encoded"
    if isinstance(value, getattr(sys.modules.get("torch"), "Tensor", ())):
        return f"{problem}: {_tensor_advice(value)}"
    if lost := lost_content(value):
        problem += f", because {lost}"
    advice = _advice(value, cls)
    is_standard = cls.__module__.partition(".")[0] in (*sys.stdlib_module_names, "zmqcluster")
    if is_standard or isinstance(value, type) or hasattr(cls, "whereis"):
        return problem + advice
    if advice:
        return f"{problem}{advice}, or {hook_advice(cls)}"
    return f"{problem}: {hook_advice(cls)}"


def not_registered(cls: type) -> str:
    """Return the problem of a class that lacks only a declaration."""
    return (
        f"{_name_of(cls)} is not registered: name it in the annotation of a typed method or a durable attribute, "
        "or decorate the class with @message"
    )


def _name_of(cls: type) -> str:
    return cls.__qualname__ if cls.__module__ == "builtins" else f"{cls.__module__}.{cls.__qualname__}"


def _tensor_advice(tensor: Any) -> str:
    """numpy lacks bfloat16 and the floats of 8 bits. float32 has each of their values."""
    widening = "float()." if str(tensor.dtype).startswith(("torch.bfloat", "torch.float8")) else ""
    return f"take its {widening}numpy(force=True), or register tensors as in docs/bus/types.md#tensors"


def _advice(value: object, cls: type) -> str:
    if isinstance(value, type):
        return ": take its name"
    if hasattr(cls, "whereis"):
        return ": send the pid behind it"
    if isinstance(value, getattr(sys.modules.get("numpy"), "ndarray", ())):
        return ": a subclass may hold more than its items, such as a mask; send that apart, and take numpy.asarray(...)"
    if hasattr(cls, "values_list"):  # a QuerySet of Django
        return ": take list(...) of its values()"
    if hasattr(cls, "to_dict") and hasattr(cls, "itertuples"):  # a DataFrame, whose dicts lack its dtypes
        return ""
    if isinstance(value, dict) and hasattr(cls, "lists"):  # a form of Django or Flask, with several values for a key
        return ": take dict(...) of its lists()"
    if issubclass(cls, str) and type(str(value)) is not str:
        return ': take "".join(...) of it'
    for method in EXPORTS:
        if hasattr(cls, method):
            return f": take its {method}()"
    if isinstance(value, FunctionType | BuiltinFunctionType | MethodType):
        return ": code does not travel; @remote lets other nodes call a function by its name"
    base = next((base for base in CONVERSIONS if issubclass(cls, base)), None)
    return f": take {CONVERSIONS[base]}(...) of it" if base else ""


def _parts(value: object) -> Iterator[tuple[str, object, bool]]:
    """Yield the elements of ``value`` in the order of encoding: step of the path, element, whether it is a dict's key.

    The elements are copied first, because a tzinfo that runs while one is tried may change ``value``.
    """
    cls = type(value)
    message_type = MESSAGE_TYPES.get(cls)
    if message_type is not None and message_type.shape is not None:
        with suppress(EncodeError):  # the problem is one of ``value`` itself
            for name, part in message_type.shape.parts(value).items():
                yield f".{name}", part, False
    elif message_type is not None:
        for name in message_type.field_names or ():
            if hasattr(value, name):
                yield f".{name}", getattr(value, name), False
    elif isinstance(value, dict) and cls is dict:
        for index, (key, part) in enumerate(list(value.items())):
            yield "", key, True
            yield f"[<key at index {index}>]", part, False
    elif isinstance(value, list | tuple) and cls in (list, tuple):
        for index, part in enumerate(list(value)):
            yield f"[{index}]", part, False
    elif isinstance(value, set | frozenset) and cls in (set, frozenset):
        for part in list(value):
            yield "{…}", part, False
