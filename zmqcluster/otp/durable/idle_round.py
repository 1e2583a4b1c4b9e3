"""Periodic sweep of durable servers: saves changes made by tasks, and stops servers that have been idle too long."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property

from zmqcluster.core import (
    STATE_WRITER,
    LocalMessage,
    UseEntry,
    current_scheduler,
    encode,
    end_callback_keys,
    is_server_private,
    pending_timers,
    runs_task,
    select_unsealed,
)
from zmqcluster.errors import ClusterError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.awake_servers import AwakeServers
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.garbage import collect_garbage
from zmqcluster.otp.durable.rows.stored_format import GARBAGE, ROWS, heads_of
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_format import decode_entries
from zmqcluster.runtime.introspection import ids_used_by_tasks
from zmqcluster.stores.row_store import Stage

__all__ = ["ASLEEP", "IdleRound"]

log = logging.getLogger("zmqcluster.durable")

ASLEEP = Shutdown("asleep")  # the exit reason after ``sleep_after_s``, or above ``max_awake``
OWN_ENTRIES = (STATE_WRITER, "otp.via", "zmqcluster.registry:")  # keys of ``at_end``: of its inbox and of its name
CHANGED_OUTSIDE = (
    "%s.%s was changed outside of a handler, for example by a task. Such a change is saved seconds later, and lost if "
    "the node is killed before: let the task send the server a message, and change the attribute in its handler"
)
FALLS_ASLEEP = (
    "%s %r falls asleep, which ends its %s. Use zc.set_alarm to wake it later, and use neither sleep_after_s nor "
    "max_awake for a server that subscribes to messages"
)


class IdleRound:
    """One sweep over the durable servers of a kind, at the time ``now_s``. It visits only those that are due."""

    def __init__(self, servers: AwakeServers, now_s: float, *, warns_of_sleep: bool = True) -> None:
        self._scheduler = current_scheduler()
        self._servers = servers
        self._now_s = now_s
        self._warns_of_sleep = warns_of_sleep

    def steps(self, count_max: int) -> Iterator[None]:
        """Run the sweep, and yield after each ``count_max`` servers."""
        servers = self._servers
        if CHANGED_OUTSIDE in servers.warned:
            servers.rewind(servers.recent)
        # A state is compared after its last message, and then each time that the idle time has doubled.
        due = [(servers.recent, math.inf), *((cursor, self._now_s - idle_s) for idle_s, cursor in servers.idle)]
        for cursor, until_s in due:
            yield from self._pass(cursor, until_s, count_max, self._compare)
        if servers.with_garbage:
            self._retry_garbage()
        if (sleep_after_s := servers.sleep_after_s) < math.inf:
            servers.rewind(servers.sleepy)
            yield from self._pass(servers.sleepy, self._now_s - sleep_after_s, count_max, self._sleep_if_due)

    def sleep_if_idle(self, state: SavedState) -> bool:
        """Stop a server unless it has something to do; return whether it stops."""
        pid, scheduler = state.pid, self._scheduler
        if state.has_unsaved() or not scheduler.is_idle(pid) or runs_task(pid) or _has_garbage(state):
            return False
        if not is_server_private(pid) and id(scheduler.server_of(pid)) in self._used_by_tasks:
            return False
        if state.store_key.name in self._servers.kept_awake or not scheduler.server_of(pid)._may_sleep():
            return False
        if self._warns_of_sleep and FALLS_ASLEEP not in self._servers.warned and (ended := self._ended_by_sleep(pid)):
            self._servers.warned.add(FALLS_ASLEEP)
            log.warning(FALLS_ASLEEP, *state.store_key, " and its ".join(ended))
        self._servers.falling_asleep[pid] = None
        scheduler.exit(state.writer.pid, pid, ASLEEP)
        return True

    def _pass(
        self, cursor: UseEntry, until_s: float, count_max: int, visit: Callable[[list[SavedState]], None]
    ) -> Iterator[None]:
        for _ in range(self._servers.count // count_max + 1):  # busy servers keep moving behind the cursor
            if states := self._servers.advance(cursor, until_s, count_max):
                visit(states)
            if len(states) < count_max:
                return
            yield

    def _compare(self, states: list[SavedState]) -> None:
        for state in select_unsealed(states):
            self._save_outside_change(state)
            if _has_garbage(state):
                self._servers.with_garbage[state] = None

    def _retry_garbage(self) -> None:
        self._servers.with_garbage = dict.fromkeys(filter(_has_garbage, self._servers.with_garbage))
        for state in self._servers.with_garbage:
            collect_garbage(state)

    def _sleep_if_due(self, states: list[SavedState]) -> None:
        for state in states:
            sleep_after_s = state.fields.sleep_after_s
            if sleep_after_s is not None and state.used_s <= self._now_s - sleep_after_s:
                self.sleep_if_idle(state)

    def _save_outside_change(self, state: SavedState) -> None:
        server, before = self._scheduler.server_of(state.pid), state.encoded
        if server is None or self._scheduler.coroutine_at(state.pid) is not None or state.has_crashed:
            return
        written = set() if state.rows is None or state.rows.unsettled is None else state.rows.unsettled.collections()
        with suppress(ClusterError):  # it cannot be saved: the next message crashes the server with this error
            state.take_state(server)
        if state.encoded is not before and CHANGED_OUTSIDE not in self._servers.warned:
            self._servers.warned.add(CHANGED_OUTSIDE)
            old, new = decode_entries(before), decode_entries(state.encoded)
            changed = [name for name in new if name not in old or encode(old[name]) != encode(new[name])]
            changed += [name for name, head in heads_of(new).items() if head.collection in written]
            names = [name for name in changed if name not in (ROWS, LIFE)] or changed
            log.warning(CHANGED_OUTSIDE, type(server).__qualname__, ", ".join(names))

    def _ended_by_sleep(self, pid: Pid) -> list[str]:
        entries = [key for key in end_callback_keys(pid) if not str(key).startswith(OWN_ENTRIES)]
        return ["subscriptions and memberships"] * bool(entries) + ["send_after timers"] * (pid in self._with_timers)

    @cached_property
    def _used_by_tasks(self) -> set[int]:
        return ids_used_by_tasks()

    @cached_property
    def _with_timers(self) -> set[Pid]:
        """The processes with a user's timer. The package's own timers, such as those of alarms, are saved."""
        timers = pending_timers()
        return {dest for dest, message in timers if type(dest) is Pid and not isinstance(message, LocalMessage)}


def _has_garbage(state: SavedState) -> bool:
    return GARBAGE in state.extra_fields and state.writer.stage is not Stage.NO_ROWS
