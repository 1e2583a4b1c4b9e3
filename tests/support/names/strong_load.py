"""Load of a strong registry for the nodes of ``zmqcluster.chaos``: each step is a line of their journal.

    {"step": "register", "pid": …, "key": "x", "at": 12.31}   {"step": "registered", "pid": …, "answer": true, "at": …}

Each registration is made by a process of its own, so a pid has one name once. ``strong_history`` reads the lines.
"""

from __future__ import annotations

import asyncio
import os
import random
import time
from typing import Any

import zmqcluster as zc
from zmqcluster.chaos.node_program import NodeJournal, say

KEYS = ("x", "y")
PAUSE_S = 1.5  # between two requests of a caller, at most
HELD_S = 0.5  # at most
LOOK_S = 0.01
WITHIN_S = 2.0

names = zc.StrongRegistry("history", voters=os.environ.get("HISTORY_VOTERS", "").split())


class Names(zc.Supervisor):
    children = [names]


async def load(_: NodeJournal) -> None:
    """Make one request."""
    await asyncio.sleep(random.uniform(0, PAUSE_S))
    key = random.choice(KEYS)
    if random.random() < 0.4:
        await locate(key)
    else:
        zc.spawn_monitor(register, key)
        await zc.receive(zc.Down)


def note(step: str, pid: zc.Pid, **fields: Any) -> None:
    say("journal", step=step, pid=id_of(pid), at=time.monotonic(), **fields)


def id_of(pid: zc.Pid) -> str:
    return f"{pid.node} {pid.incarnation} {pid.id}"


async def locate(key: str) -> None:
    caller, began_s = zc.self(), time.monotonic()
    try:
        found = await names.locate(key, timeout_s=WITHIN_S)
    except zc.NoQuorum:
        return  # it says nothing
    note("located", caller, key=key, since=began_s, answer=None if found is None else id_of(found[0]))


async def register(key: str) -> None:
    me = zc.self()
    note("register", me, key=key)
    waits = random.random() < 0.15
    try:
        token = await names.register(key, wait=waits, timeout_s=WITHIN_S)
    except zc.AlreadyRegistered:
        note("registered", me, answer=False, waited=waits)
    except zc.NoQuorum as problem:
        note("registered", me, answer="maybe" if problem.maybe else "never")
    else:
        note("registered", me, answer=True, token=token)
        await hold(key, me)


async def hold(key: str, me: zc.Pid) -> None:
    """Hold the name for a moment, and give it back, unless the lease ends before.

    A process that is frozen within a step finishes it, maybe after its lease, but begins no further step. A time
    therefore counts as held only once the next step has begun.
    """
    until_s = time.monotonic() + random.uniform(0, HELD_S)
    while True:
        ran_s = time.monotonic()
        await asyncio.sleep(LOOK_S)
        if time.monotonic() >= until_s:
            break
        note("held", me, until=ran_s)
    note("free", me, since=ran_s)
    try:
        await names.unregister(key)
    except (zc.NoQuorum, zc.NotRegistered):
        return  # others can have it at some time after the request
    note("freed", me)
