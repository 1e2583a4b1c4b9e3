"""Replicas of a registry of unique names, without processes: make some, and exchange their messages."""

from __future__ import annotations

from collections.abc import Iterator

from zmqcluster.cluster.registry.protocol.unique_names import Conflict, UniqueNames
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Broadcast, Effect, Emit, Send
from zmqcluster.network.protocol.transfer import Transfer

A, B, C = "a@host", "b@host", "c@host"


def pid(node: str, number: int, incarnation: int = 1) -> Pid:
    return Pid(node, incarnation, number)


def replica(node: str, incarnation: int = 1) -> UniqueNames:
    return UniqueNames(pid(node, 0, incarnation))


def in_parts(effects: list[Effect]) -> Iterator[Effect]:
    """Yield ``effects``, with a ``Send`` for each part of a transfer."""
    for effect in effects:
        if isinstance(effect, Send) and isinstance(effect.message, Transfer):
            yield from (Send(effect.peer, part) for part in effect.message)
        else:
            yield effect


def deliver(source: UniqueNames, target: UniqueNames, effects: list[Effect], now_ms: int = 0) -> None:
    """Deliver the messages of ``source`` to ``target``, and all answers, until there are none and no step is left."""
    for effect in in_parts(effects):
        if isinstance(effect, Broadcast) or (isinstance(effect, Send) and effect.peer == target.me.node):
            deliver(target, source, target.on_message(source.me.node, effect.message, now_ms), now_ms)
    if source.backlog:
        deliver(source, target, source.backlog.next_step(), now_ms)


def join(one: UniqueNames, other: UniqueNames, now_ms: int = 0) -> None:
    greetings = one.on_node_up(other.me.node, now_ms), other.on_node_up(one.me.node, now_ms)
    deliver(one, other, greetings[0], now_ms)
    deliver(other, one, greetings[1], now_ms)


def joined(*nodes: str) -> list[UniqueNames]:
    cores = [replica(node) for node in nodes]
    for number, core in enumerate(cores):
        for other in cores[:number]:
            join(other, core)
    return cores


def conflicts(effects: list[Effect]) -> list[Conflict]:
    return [effect.event for effect in effects if isinstance(effect, Emit)]
