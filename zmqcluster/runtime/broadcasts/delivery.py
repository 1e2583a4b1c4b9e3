"""Delivery of a broadcast to the processes of this node.

Each node looks up its own receivers when the message arrives, so a connection carries it once, whatever their number.
Invariant: each receiver sees the same order as if the sender had sent to it directly, because no process relays.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple, cast

from zmqcluster.core import Scheduler, current_scheduler, message
from zmqcluster.ids import Pid
from zmqcluster.protocol.replication.keys import Key, decode_key
from zmqcluster.runtime.remote.service import NodeMessage
from zmqcluster.runtime.subscribers import Kind, Subscription, publish_locally, report_lost

__all__ = [
    "Fanout", "deliver_locally", "deliver_to", "receivers_of", "register_receivers", "report_gap", "report_scope_gap",
]


class Receivers(NamedTuple):
    """The lookups of one kind of scope. They get the name of a scope, even on a node where that does not run."""

    of_key: Callable[[str, Any], list[Pid]]  # once for each subscription
    keys: Callable[[str], Iterable[Key]]  # those that have receivers on this node


_receivers: dict[str, Receivers] = {}  # by kind: the part of a scope's name before the colon


def register_receivers(
    kind: str, of_key: Callable[[str, Any], list[Pid]], keys: Callable[[str], Iterable[Key]]
) -> None:
    """Register how the local receivers are found in the scopes of ``kind``: see ``Receivers``."""
    _receivers[kind] = Receivers(of_key, keys)


def receivers_of(name: str, key: Key) -> list[Pid]:
    """Return the processes of this node that get the broadcasts to ``key`` in the scope ``name``."""
    receivers = _receivers.get(name.partition(":")[0])
    return [] if receivers is None else receivers.of_key(name, key)


@message(tag="fanout")
@dataclass(frozen=True, slots=True)
class Fanout(NodeMessage):
    """A broadcast: ``message`` for all receivers of ``key``, except ``skipped``.

    ``key`` is the name of a scope and a key in it. It travels in this form to a node that is not known to read the
    envelope BROADCAST: one of release 0.3, or one whose session is not up yet.
    """

    key: tuple[str, Any]
    message: Any
    skipped: Pid | None = None

    def on_arrival(self) -> None:
        deliver_locally(receivers_of(*self.key), self)


def deliver_locally(pids: Iterable[Pid], fanout: Fanout) -> None:
    """Send to processes of this node, once per occurrence in ``pids``. One that does not read affects nobody else."""
    name, key = fanout.key
    deliver_to(current_scheduler(), pids, name, key, fanout.message, fanout.skipped)


def deliver_to(
    scheduler: Scheduler, pids: Iterable[Pid], name: str, key: Key, message: Any, skipped: Pid | None
) -> None:
    """``deliver_locally`` with the fields of a Fanout."""
    if skipped is not None:
        pids = [pid for pid in pids if pid != skipped]
    if pids:
        publish_locally(scheduler, pids, message, _subscription(name, key))


def report_gap(name: str, key: Key, count: int) -> bool:
    """Send the receivers of ``key`` a ``Lagged`` for ``count`` lost broadcasts. Return whether there are any."""
    pids = receivers_of(name, key)
    if pids:
        report_lost(current_scheduler(), pids, _subscription(name, key), count)
    return bool(pids)


def report_scope_gap(name: str) -> bool:
    """``report_gap`` for broadcasts whose keys are not known: for each key of the scope, the lower bound is 0."""
    receivers = _receivers.get(name.partition(":")[0])
    keys = [] if receivers is None else list(receivers.keys(name))
    for key in keys:
        report_gap(name, key, 0)
    return bool(keys)


def _subscription(name: str, key: Key) -> Subscription:
    return (*_kind_and_scope(name), key if type(key) is str else decode_key(key))


@lru_cache(256)
def _kind_and_scope(name: str) -> tuple[Kind, str]:
    kind, _, scope = name.removeprefix("zmqcluster.").partition(":")
    return cast(Kind, kind), scope
