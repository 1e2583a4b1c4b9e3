"""Periodic sweep of durable servers: saves changes made by tasks, and stops servers that have been idle too long."""

from __future__ import annotations

import asyncio
import gc
import logging
from contextlib import suppress
from functools import cached_property
from types import CellType
from typing import Any, cast

from zmqcluster.core import (
    STATE_WRITER,
    LocalMessage,
    current_scheduler,
    encode,
    end_callback_keys,
    pending_timers,
    runs_task,
)
from zmqcluster.errors import ClusterError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.garbage import collect_garbage
from zmqcluster.otp.durable.rows.layout import GARBAGE, ROWS, heads_of
from zmqcluster.otp.durable.rows.row_state import RowState
from zmqcluster.otp.durable.state_format import decode_entries
from zmqcluster.otp.durable.tracked_state import TrackedState
from zmqcluster.runtime.process import exit
from zmqcluster.stores.row_store import Stage

__all__ = ["ASLEEP", "IdleRound"]

log = logging.getLogger("zmqcluster.durable")

ASLEEP = Shutdown("asleep")  # the exit reason of a server that was idle for ``sleep_after_s``
OWN_ENTRIES = (STATE_WRITER, "otp.via", "zmqcluster.registry:")  # keys of ``at_end``: of its state and of its name
CHANGED_OUTSIDE = (
    "%s.%s was changed outside of a handler, for example by a task. Such a change is saved seconds later, and lost if "
    "the node is killed before: let the task send the server a message, and change the attribute in its handler"
)
FALLS_ASLEEP = (
    "%s %r falls asleep, which ends its %s. Use zc.set_alarm to wake it later, and do not set sleep_after_s on a "
    "server that subscribes to messages"
)


class IdleRound:
    """One sweep over all durable servers of a node.

    Args:
        now_s, last_s: the time of this round, and of the one before.
        warned: the problems that were logged, each with the kind of its server. Shared by all rounds.
    """

    def __init__(self, now_s: float, last_s: float, warned: set[tuple[str, str]]) -> None:
        self._scheduler = current_scheduler()
        self._now_s = now_s
        self._last_s = last_s
        self._warned = warned

    def visit(self, state: TrackedState) -> None:
        used_s, sleep_after_s = state.used_s, state.fields.sleep_after_s
        # The state is compared each time that the idle time has doubled, so an idle server costs very little.
        has_doubled = used_s >= self._last_s or _order(self._now_s - used_s) > _order(self._last_s - used_s)
        if has_doubled or (self._warned and (state.store_key.kind, CHANGED_OUTSIDE) in self._warned):
            self._save_outside_change(state)
        if GARBAGE in state.extra_fields and state.writer.stage is not Stage.NO_ROWS:
            collect_garbage(cast("RowState", state))
        elif sleep_after_s is not None and self._now_s - used_s >= sleep_after_s and not state.has_unsaved():
            self._end_if_idle(state)

    def _is_first(self, state: TrackedState, problem: str) -> bool:
        is_first = (state.store_key.kind, problem) not in self._warned
        self._warned.add((state.store_key.kind, problem))
        return is_first

    def _save_outside_change(self, state: TrackedState) -> None:
        server, before = self._scheduler.server_of(state.pid), state.encoded
        if server is None or self._scheduler.coroutine_at(state.pid) is not None or state.has_crashed:
            return
        written = set() if state.rows is None or state.rows.unsettled is None else state.rows.unsettled.collections()
        with suppress(ClusterError):  # it cannot be saved: the next message crashes the server with this error
            state.take_state(server)
        if state.encoded is not before and self._is_first(state, CHANGED_OUTSIDE):
            old, new = decode_entries(before), decode_entries(state.encoded)
            changed = [name for name in new if name not in old or encode(old[name]) != encode(new[name])]
            changed += [name for name, head in heads_of(new).items() if head.collection in written]
            names = [name for name in changed if name not in (ROWS, LIFE)] or changed
            log.warning(CHANGED_OUTSIDE, type(server).__qualname__, ", ".join(names))

    def _end_if_idle(self, state: TrackedState) -> None:
        pid = state.pid
        server = self._scheduler.server_of(pid)
        if not self._scheduler.is_idle(pid) or not server._may_sleep():
            return
        if runs_task(pid) or id(server) in self._used_by_tasks:
            return
        if (state.store_key.kind, FALLS_ASLEEP) not in self._warned and (ended := self._ended_by_sleep(pid)):
            self._is_first(state, FALLS_ASLEEP)
            log.warning(FALLS_ASLEEP, *state.store_key, " and its ".join(ended))
        exit(pid, ASLEEP)

    def _ended_by_sleep(self, pid: Pid) -> list[str]:
        entries = [key for key in end_callback_keys(pid) if not str(key).startswith(OWN_ENTRIES)]
        return ["subscriptions and memberships"] * bool(entries) + ["send_after timers"] * (pid in self._with_timers)

    @cached_property
    def _used_by_tasks(self) -> set[int]:
        """The ids of what the functions of asyncio's tasks refer to, such as the ``self`` of a method."""
        variables: list[Any] = gc.get_referents(*(task.get_coro() for task in asyncio.all_tasks()))
        enclosed = gc.get_referents(*(each for each in variables if type(each) is CellType))
        return {id(each) for each in (*variables, *enclosed)}

    @cached_property
    def _with_timers(self) -> set[Pid]:
        """The processes with a user's timer. The package's own timers, such as those of alarms, are saved."""
        timers = pending_timers()
        return {dest for dest, message in timers if type(dest) is Pid and not isinstance(message, LocalMessage)}


def _order(seconds: float) -> int:
    return int(seconds).bit_length()
