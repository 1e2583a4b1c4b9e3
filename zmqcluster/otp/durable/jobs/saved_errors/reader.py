"""Decoding of what writer.py, or release 0.2, has stored of an exception."""

from __future__ import annotations

from collections.abc import Callable
from enum import EnumType
from pathlib import Path
from typing import Any

from zmqcluster.core import decode
from zmqcluster.errors import DecodeError
from zmqcluster.otp.durable.jobs.saved_errors.copies import ErrorState, build_copy, build_copy_of_0_2, find_class
from zmqcluster.otp.durable.jobs.saved_errors.stand_ins import SavedHeaders, SavedObject, SavedRecord, SavedUrl
from zmqcluster.otp.durable.jobs.saved_errors.writer import DETAILS, Part

__all__ = ["decode_error"]

NO_CLASS = "its class is not loaded"


def decode_error(encoded: bytes) -> Exception:
    """Return a copy of what ``encode_error`` was given."""
    saved: Any = decode(encoded)
    names, text, plain, members = saved
    details: Any = decode(plain.pop(DETAILS)) if DETAILS in plain else None
    parts = {} if details is None else details[0]
    attributes: dict[str, Any] = {"args": (text,)}
    lost: dict[str, str] = {}
    for name, stored in (plain | parts).items():
        try:
            part: Any = ("value", decode(stored)) if name in plain else decode(stored)
            if part[0] == "lost":
                lost[name] = part[1]
            else:
                attributes[name] = _value(part)
        except (DecodeError, LookupError):
            lost[name] = NO_CLASS
    arguments = attributes.pop("args")
    if members:
        arguments = (*arguments, [decode_error(each) for each in members])
    lost = {name: reason for name, reason in lost.items() if name != "args" and not name.startswith("__")}
    return (build_copy_of_0_2 if details is None else build_copy)(names, ErrorState(text, arguments, attributes, lost))


def _value(part: Part) -> Any:
    return BUILDERS[part[0]](*part[1:])


def _container(parts: Any) -> Any:
    if isinstance(parts, dict):
        return {key: _value(each) for key, each in parts.items()}
    return type(parts)(map(_value, parts))


def _object(kind: str, parts: dict[str, Part]) -> SavedObject:
    return SavedObject(kind, {name: _value(each) for name, each in parts.items() if each[0] != "lost"})


def _enum(module: str, qualname: str, name: str) -> Any:
    found = find_class(module, qualname)
    if not isinstance(found, EnumType):
        raise LookupError(qualname)
    return found[name]


BUILDERS: dict[str, Callable[..., Any]] = {
    "value": lambda value: value,
    "lost": "<not saved: {}>".format,  # as an item of a container
    "container": _container,
    "enum": _enum,
    "error": decode_error,
    "headers": SavedHeaders,
    "object": _object,
    "path": Path,
    "record": lambda part: SavedRecord.of(_value(part)),
    "url": SavedUrl,
}
