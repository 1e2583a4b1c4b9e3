"""Expirer: applies the rules of expiry to the states that this node's sweep visits.

    an edit is due ──> ask all nodes ──> the server runs on one ──> that node edits it: host.py
                                   └───> all hold its key ──> commit, if the revision is the same ──> release

Nothing is edited while a node is missing, because it may run the server and cannot be asked.
"""

from __future__ import annotations

import asyncio
import logging
import math
from itertools import count
from typing import NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError, NoProcessError, NotRegistered
from zmqcluster.otp.durable.cleanup.stored_state import StoredState
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.expiry.host import HOST, ExpiryHost, is_in_touch
from zmqcluster.otp.durable.expiry.rules import next_edit
from zmqcluster.otp.durable.expiry.start_gate import HOLD_S_MAX, start_gate
from zmqcluster.otp.durable.expiry.subject import Subject
from zmqcluster.otp.durable.expiry.sweep_time import SweepTime
from zmqcluster.otp.durable.jobs.outcomes import keep_s_of
from zmqcluster.otp.durable.pending_rows import LIFE, WriteSet
from zmqcluster.otp.durable.reply_rows import window_s_of
from zmqcluster.otp.durable.rows.collection import RowReader
from zmqcluster.otp.durable.state_format import IMPORTING
from zmqcluster.otp.durable.state_writer import awake_servers
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.store import Change, Key, Saved

__all__ = ["EDITED_MAX", "Expirer", "window_s_of_kind"]

log = logging.getLogger("zmqcluster.durable")

EDITED_MAX = 10  # states in one transaction, each of which may delete a page of rows
UNREADABLE = "%s %r keeps its expired rows, because they or its state cannot be read: %r"


def window_s_of_kind(kind: str) -> float:
    """Return the longest ``once_window_s`` of the classes of a kind on this node."""
    return max(map(window_s_of, awake_servers(kind).classes), default=math.inf)


def _periods_s(kind: str) -> tuple[float, float]:
    """Return that window, and the longest ``keep_failed_jobs_s``."""
    return window_s_of_kind(kind), max(map(keep_s_of, awake_servers(kind).classes), default=math.inf)


class Plan(NamedTuple):
    change: Change
    writes: WriteSet


class Expirer:
    """The expirer of one node."""

    def __init__(self, writer: Committer, host: ExpiryHost) -> None:
        self._writer = writer
        self._host = host
        self._numbers = count()

    async def step(self, found: dict[Key, Saved], time: SweepTime) -> list[Key]:
        """Make one edit of each of these states of one kind. Return those that may need another.

        Raises:
            OSError, ClusterError: a node or the store has not answered.
        """
        pid = self._writer.pid
        step_id = f"expiry {pid!r} {pid.incarnation} {time.running_ms} {next(self._numbers)}"
        planned = await asyncio.gather(*[self._plan(key, saved, time, step_id) for key, saved in found.items()])
        plans = {each.change.key: each for each in planned if each is not None}
        committed = await self._commit([each.change for each in plans.values()], time, step_id) if plans else []
        for key in committed:
            for callback in plans[key].writes.callbacks:
                callback()
        return committed

    async def _plan(self, key: Key, saved: Saved, time: SweepTime, step_id: str) -> Plan | None:
        """A state that fails here does not stop the sweep of the others."""
        try:
            return await self._next_change(key, saved, time, step_id)
        except (ClusterError, LookupError, TypeError, ValueError) as error:
            if self._writer.may_log((key.kind, UNREADABLE)):
                log.warning(UNREADABLE, *key, error)
            return None

    async def _next_change(self, key: Key, saved: Saved, time: SweepTime, step_id: str) -> Plan | None:
        if all(saved.version > each.version for each in awake_servers(key.kind).classes):
            return None  # a later release of the class may have a longer window
        writer, state = self._writer, StoredState(key, saved)
        state.decode_all()
        if not isinstance(life := state.entries.get(LIFE), int) or IMPORTING in state.entries:
            return None
        reader = RowReader(writer.row_store, key, life, writer.queries.ask)
        edit = await next_edit(Subject(state.entries, reader, time, *_periods_s(key.kind)))
        if edit is None:
            return None
        state.writes = WriteSet()
        edit(state.writes)
        return Plan(state.change(writer, step_id), state.writes)

    async def _commit(self, changes: list[Change], time: SweepTime, step_id: str) -> list[Key]:
        writer, peers = self._writer, node().nodes_without_clients()
        kind, names, began_s = changes[0].key.kind, [each.key.name for each in changes], writer.now_s()
        try:
            here = self._host.hold(step_id, kind, names, time)
            age_s = began_s - time.read_s + HOLD_S_MAX  # of the reading, when the request arrives
            request = ("hold", step_id, kind, names, time[:3], age_s, *_periods_s(kind))
            held = set(here).intersection(*await asyncio.gather(*[_ask(peer, request, names) for peer in peers]))
            if not is_in_touch(writer) or writer.now_s() - began_s > HOLD_S_MAX / 2:
                raise TimeoutError("a node is missing or slow, or has just joined")
            changes = [each for each in changes if each.key.name in held]
            answers = await asyncio.gather(*map(writer.submit, changes), return_exceptions=True)  # it logs errors
            return [each.key for each, answer in zip(changes, answers, strict=True) if answer is True]
        finally:
            start_gate(writer).release(step_id)
            for peer in peers:
                current_scheduler().offer_internal((HOST, peer), ("release", step_id))  # else the hold ends by itself


async def _ask(peer: str, request: object, names: list[str]) -> list[str]:
    try:
        held: list[str] = await current_scheduler().call((HOST, peer), request, HOLD_S_MAX / 2)
    except (NoProcessError, NotRegistered):  # it has no durable servers
        return names
    return held
