"""Finds an attribute that was renamed without a migration, and would start again from its default.

The state then has the version of the class, lacks a declared attribute, and has an unknown one whose value fits the
declared one. A release that only adds attributes finds no unknown one, and the release before it lacks none.
"""

from collections.abc import Iterator
from typing import Any

from zmqcluster.core import encode
from zmqcluster.durable.rows.stored_format import ROWS
from zmqcluster.durable.state.fields import DurableFields
from zmqcluster.durable.state.state_format import split_entries
from zmqcluster.errors import ClusterError, UsageError
from zmqcluster.native.notes import Undecoded
lazy from zmqcluster.values.converter import Making, Misfit
lazy from zmqcluster.values.hint import field_hints
lazy from zmqcluster.values.reader import HintReader
lazy from zmqcluster.values.rules import BUS


def check_not_renamed(fields: DurableFields, server: Any, state: bytes, extra_fields: dict[str, Any], key: str) -> None:
    """Raise UsageError if a server that has just loaded ``state`` seems to have a renamed attribute."""
    renamed = next(_fields(fields, server, state, extra_fields), None) or next(_collections(fields, extra_fields), None)
    if renamed is not None:
        old, new = renamed
        cls = fields.cls.__qualname__
        raise UsageError(
            f"{fields.kind} {key!r} has no saved {new!r}, but has {old!r}, which {cls} does not declare. If the "
            f"attribute was renamed, raise the version of {cls}, and move self.{old} to self.{new} in code_change. If "
            f"{new!r} is new, declare {old!r} again, or delete it in code_change. The saved state stays as it is"
        )


def _fields(fields: DurableFields, server: Any, state: bytes, entries: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the old and the new name of each field that may be renamed, and would then lose its value."""
    unknown = [name for name in entries if "." not in name and name not in fields.collections]
    if not unknown:
        return
    saved = split_entries(state)
    for new in fields.names:
        if new not in saved and new not in entries.get(ROWS, ()):
            for old in unknown:
                is_default = new in vars(server) and _is_same(vars(server)[new], entries[old])
                if not is_default and _fits(entries[old], fields.cls, new):
                    yield old, new


def _collections(fields: DurableFields, entries: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """As ``_fields``, for Logs and Tables."""
    heads = entries.get(ROWS, {})
    for new, attribute in fields.collections.items():
        if new not in heads and new not in entries:
            for old, (saved_as, *_) in heads.items():
                if saved_as == attribute.cls._TYPE and old not in fields.collections and old not in fields.names_set:
                    yield old, new


def _fits(value: object, cls: type[Any], name: str) -> bool:
    """Return whether a value has the type of an attribute, without a conversion."""
    if type(value) is Undecoded:  # this program lacks its class
        return False
    try:
        converter = HintReader(BUS, making=Making.NEVER).converter(field_hints(cls, [])[name])
        return _is_same(converter.convert(value), value)
    except (Misfit, ClusterError):
        return False


def _is_same(one: object, other: object) -> bool:
    try:
        return encode(one) == encode(other)
    except ClusterError:
        return False
