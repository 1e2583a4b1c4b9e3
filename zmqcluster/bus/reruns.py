"""A cell of a notebook that runs again replaces its servers and handlers. Otherwise the old function would run too.

A script has one top-level code object for its namespace, so it replaces nothing. Each run of a cell has a new one.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Hashable
from functools import partial
from types import CodeType, FrameType, FunctionType
from typing import Protocol, Self

from zmqcluster.core import current_scheduler
from zmqcluster.support.frozen import frozen
from zmqcluster.support.node_local import NodeKey

__all__ = ["Origin", "origin_of", "replace_earlier"]

log = logging.getLogger("zmqcluster.bus")

REPLACED = (
    "%s replaces the function of that name from an earlier cell or input, which is not called any more. "
    "To keep both, give each a name of its own with `def`"
)


class Replaceable(Protocol):
    """A server or a handler."""

    def call_when_stopped(self, callback: Callable[[Self], object]) -> None: ...

    async def stop(self) -> None: ...


@frozen
class Origin:
    """What a call of ``serve`` or ``on`` starts, and the top-level code that has led to the call.

    Attributes:
        doubtful_name: that of the function, if a replacement is to be logged because another one may have it too.
    """

    key: Hashable
    code: CodeType
    doubtful_name: str | None


def origin_of(
    scope: str, name: Hashable, function: Callable[..., object], *, warns_of_doubt: bool = False
) -> Origin | None:
    """Return the origin of the current call; None in a thread without top-level code."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None:
        return None
    is_doubtful = warns_of_doubt and (type(function) is not FunctionType or "<" in function.__qualname__)
    while isinstance(function, partial):
        function = function.func
    function_name = getattr(function, "__qualname__", type(function).__qualname__)
    key = (scope, name, function_name, id(frame.f_globals))
    return Origin(key, frame.f_code, function_name if is_doubtful else None)


# By the key of their origin, the running servers and the code that has started each.
RUNS: NodeKey[dict[Hashable, dict[Replaceable, CodeType]]] = NodeKey("bus.runs")


async def replace_earlier(server: Replaceable, origin: Origin) -> None:
    """On the node: stop the servers that earlier runs have started in place of ``server``."""
    runs = current_scheduler().node_local.setdefault(RUNS, {})
    servers = runs.setdefault(origin.key, {})
    servers[server] = origin.code

    def forget(_: Replaceable) -> None:
        del servers[server]
        if not servers:
            del runs[origin.key]

    server.call_when_stopped(forget)
    for other, code in list(servers.items()):
        if code is not origin.code:
            if origin.doubtful_name is not None:
                log.warning(REPLACED, origin.doubtful_name)
            await other.stop()
