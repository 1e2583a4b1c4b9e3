"""ExpiryHost: the part of each node in a sweep. It edits the states of its awake servers, and holds the other keys.

An awake server commits the edit as its own change, between two handlers, so it does not become stale.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.core import Call, current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.expiry.rules import next_edit
from zmqcluster.otp.durable.expiry.start_gate import start_gate
from zmqcluster.otp.durable.expiry.subject import Edit, Subject
from zmqcluster.otp.durable.expiry.sweep_time import SweepTime
from zmqcluster.otp.durable.jobs.host import ServerJobs
from zmqcluster.otp.durable.jobs.outcomes import keep_s_of
from zmqcluster.otp.durable.jobs.record import FAILED
from zmqcluster.otp.durable.reply_rows import window_s_of
from zmqcluster.otp.durable.rows.collection import reader_of, rows_of
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_writer import awake_servers
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import receive, register, spawn
from zmqcluster.stores.store import Key

__all__ = ["HOST", "STEP_PAUSE_S", "ExpiryHost", "is_in_touch"]

log = logging.getLogger("zmqcluster.durable")

HOST = "zmqcluster.expiry"
STEP_PAUSE_S = 0.01  # between two commits, so that other processes get the write lock
HANDLER_S_MAX = 60.0  # a server whose handler takes longer is left to the next sweep


def is_in_touch(writer: Committer) -> bool:
    """Whether no server may run on a node that this one cannot reach: see staleness.py."""
    return node().links is None or writer.trusted_from_s <= writer.now_s() <= writer.awake_until_s


def _is_writing(state: SavedState, collection: str) -> bool:
    writes = state.pending_rows().unsettled
    return writes is not None and collection in writes.collections()


class ExpiryHost:
    """``instance_of`` returns the server with a key, if it is awake on this node."""

    def __init__(self, writer: Committer, instance_of: Callable[[Key], SavedState | None]) -> None:
        self._writer = writer
        self._instance_of = instance_of
        self._editing: set[Key] = set()
        self._turn = asyncio.Lock()  # one edit at a time, so that a transaction stays short

    async def listen(self) -> None:
        """Serve the sweeps of other nodes."""
        register(HOST)
        while True:
            match await receive():
                case Call(("hold", hold_id, kind, names, times, age_s, window_s, keep_s, *_)) as call:
                    time = SweepTime._make([*times, self._writer.now_s() - age_s])
                    held = self.hold(hold_id, kind, names, time)
                    classes = awake_servers(kind).classes
                    keeps_longer = any(window_s_of(each) > window_s or keep_s_of(each) > keep_s for each in classes)
                    call.reply([] if keeps_longer else held)  # as in a deploy that extends the window
                case ("release", hold_id):
                    start_gate(self._writer).release(hold_id)
                case _:
                    pass  # of a later release

    def hold(self, hold_id: str, kind: str, names: list[str], time: SweepTime) -> list[str]:
        """Return the names that do not run on this node, and will not until the hold ends."""
        gate, held = start_gate(self._writer), list[Key]()
        for key in map(partial(Key, kind), names):
            if (state := self._instance_of(key)) is None:
                if key not in gate.starting:
                    held.append(key)
            elif key not in self._editing and is_in_touch(self._writer):  # after a pause, ``time`` may be old
                self._editing.add(key)
                spawn(self._expire, state, time)
        gate.hold(hold_id, set(held))
        return [key.name for key in held]

    async def _expire(self, state: SavedState, time: SweepTime) -> None:
        try:
            periods_s = window_s_of(state.fields), keep_s_of(state.fields)
            subject = Subject(state.extra_fields, reader_of(state), time, *periods_s, partial(_is_writing, state))
            while await self._step(state, subject):
                await asyncio.sleep(STEP_PAUSE_S)
        except (OSError, ClusterError) as problem:
            log.info("%s %r: its expired rows are left to the next sweep: %r", *state.store_key, problem)
        finally:
            self._editing.discard(state.store_key)

    async def _step(self, state: SavedState, subject: Subject) -> bool:
        """Make the next edit, if there is one; return whether another may follow."""
        done: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        async with self._turn:
            if self._server_of(state) is None or (edit := await next_edit(subject)) is None:
                return False
            if self._server_of(state) is None or current_scheduler().coroutine_at(state.pid) is None:
                self._apply(state, subject, edit, done)
            else:
                rows_of(state).after_handler = partial(self._apply, state, subject, edit, done)
        return await asyncio.wait_for(done, HANDLER_S_MAX)

    def _apply(self, state: SavedState, subject: Subject, edit: Edit, done: asyncio.Future[bool]) -> None:
        if done.done():
            return
        if (server := self._server_of(state)) is None or state.is_in_once or subject.entries is not state.extra_fields:
            done.set_result(False)
            return
        edit(state.pending_rows().writes())
        if _is_writing(state, FAILED):
            state.feature(ServerJobs).on_change()
        try:
            state.take_state(server)
        except ClusterError as error:  # it cannot be saved: the server's own settle raises this error too
            done.set_exception(error)
        else:
            done.set_result(True)

    def _server_of(self, state: SavedState) -> Any:
        """Return the server, unless it ends or may have a second instance."""
        if not state.is_awake or state.has_crashed or state.is_leaving or state.has_forgotten_itself:
            return None
        return current_scheduler().server_of(state.pid) if is_in_touch(self._writer) else None
