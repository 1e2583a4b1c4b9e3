"""A cell of a notebook that runs again replaces its servers and handlers. Otherwise the old function would run too.

A script has one top-level code object for its namespace, so it replaces nothing. Each run of a cell has a new one.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from types import CodeType, FrameType
from typing import Protocol, Self

from zmqcluster.core import current_scheduler
from zmqcluster.frozen import frozen
from zmqcluster.node_local import NodeKey

__all__ = ["Origin", "origin_of", "replace_earlier"]


class Replaceable(Protocol):
    """A server or a handler."""

    def call_when_stopped(self, callback: Callable[[Self], object]) -> None: ...

    async def stop(self) -> None: ...


@frozen
class Origin:
    """What a call of ``serve`` or ``on`` starts, and the top-level code that has led to the call."""

    key: tuple[object, ...]
    code: CodeType


def origin_of(scope: str, name: str, function: Callable[..., object]) -> Origin | None:
    """Return the origin of the current call; None in a thread without top-level code."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    if frame is None:
        return None
    while isinstance(function, partial):
        function = function.func
    function_name = getattr(function, "__qualname__", type(function).__qualname__)
    return Origin((scope, name, function_name, id(frame.f_globals)), frame.f_code)


# By the key of their origin, the running servers and the code that has started each.
RUNS: NodeKey[dict[tuple[object, ...], dict[Replaceable, CodeType]]] = NodeKey("bus.runs")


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
            await other.stop()
