"""Unknown attributes: saved attributes that the class does not declare, written by another release of the class.

An unknown attribute is written back unchanged until a ``code_change`` that names it has run. It is logged once.
"""

from __future__ import annotations

import logging
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.native.notes import Undecoded
from zmqcluster.native.reachable_code import mentioned_names
from zmqcluster.otp.durable.rows.declarations import changing_code
from zmqcluster.otp.durable.rows.stored_format import ROWS

__all__ = ["convert", "restore_unknown", "warn_of_unknown"]

log = logging.getLogger("zmqcluster.durable")


async def convert(server: Any, extra_fields: dict[str, Any], old_version: int) -> None:
    """Run ``code_change``, which also sees the unknown attributes. Remove those it uses from ``extra_fields``."""
    old = {name: value for name, value in extra_fields.items() if "." not in name}
    decoded = {name: decode(encode(value)) for name, value in old.items() if type(value) is not Undecoded}
    vars(server).update(decoded)
    moved = old.keys() & server._durable.collections.keys()  # ``take_old_value`` takes them, or reports their error
    vars(server).update((name, old[name]) for name in moved - decoded.keys())
    with changing_code(server):
        await server._change_code(old_version, None)
    cls: Any = type(server)
    mentioned = mentioned_names(cls, "code_change") | moved if old else frozenset()
    for name in decoded:
        if name in mentioned or name not in vars(server):
            del extra_fields[name]
        vars(server).pop(name, None)
    for name in mentioned & (old.keys() - decoded.keys()):  # its class is gone, so the code can only mean to drop it
        del extra_fields[name]


def restore_unknown(server: Any, extra_fields: dict[str, Any]) -> None:
    """Give a server whose class has changed the saved values of fields that its old class did not know."""
    known = server._durable.names_set & extra_fields.keys()
    vars(server).update({name: decode(encode(extra_fields[name])) for name in known - vars(server).keys()})


def warn_of_unknown(server: Any, extra_fields: dict[str, Any], key: str) -> None:
    """Log each unknown attribute, once for a class."""
    fields = server._durable
    for name in (*extra_fields, *extra_fields.get(ROWS, ())):
        if "." not in name and name not in fields.collections and name not in fields.reported_names:
            fields.reported_names.add(name)
            log.warning(
                "%s %r has the saved attribute %r, which %s does not know; it stays in the store. If it was renamed or "
                "removed, raise the version of the class, and copy or delete self.%s in code_change",
                *(fields.kind, key, name, fields.cls.__qualname__, name),
            )
