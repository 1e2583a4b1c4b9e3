"""Keeps the changes that other tasks make to a state while an async call awaits, in case the call is refused.

    call ── step ──┤ awaits ├── step ──┤ awaits ├── step, which changes the state ──┤ awaits ├── refuses
                       ^                   ^       ^                                    ^
                       other tasks: these are kept │                                    these are lost, and logged
                                                   the savepoint

A *step* runs a coroutine from one ``await`` to the next. The steps of a call are those of its handler, and of the tasks
that the handler starts, as ``asyncio.gather`` does. Until a step changes the state, the savepoint moves to the
beginning of each step. Later changes of other tasks may build on the call's change, so the rollback undoes them too.

The core uses this module only for a server that something besides its process refers to when the call begins.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from types import BuiltinMethodType, MethodType
from typing import Any, cast

from zmqcluster.core import shared_parts
from zmqcluster.durable.server.kept_objects import encoding_or_id
from zmqcluster.durable.server.rollback import is_at_savepoint, set_savepoint
from zmqcluster.durable.state.fields import IMMUTABLE
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.runtime.introspection import enclosed_by, frames_of, variable_in

__all__ = ["keep_task_changes"]

log = logging.getLogger("zmqcluster.durable")

WRITES = "its rows or messages"  # stands among the names of attributes
TASK_CHANGE_DROPPED = (
    "%s %r: a refused call was rolled back, and with it what another task had changed after the call's own change: %s. "
    "A task that is no part of the call must change the state by a call or cast. This is not logged again for a minute"
)

AnyCoroutine = Coroutine[Any, Any, Any]


async def keep_task_changes(handler: AnyCoroutine, server: Any) -> Any:
    """Await the handler of a call, and set the savepoint so that a rollback spares the changes of other tasks."""
    steps = CallSteps(server)
    try:
        return await WatchedCoroutine(handler, steps)
    finally:
        steps.end()


class CallSteps:
    """Runs the steps of one call, and compares the state between them."""

    def __init__(self, server: Any) -> None:
        self._server = server  # None after the call, which a task may outlive
        self._state: SavedState = server._saved
        self._is_running = False
        self._is_unchanged = False  # the call has changed nothing. Not known before the end of the first step
        self._left: dict[str, object] | None = None  # the state after the last step, if the call has changed it
        self._changed_by_others: set[str] = set()  # since the call's own change
        self._in_threads: set[AnyCoroutine] = set()  # the coroutines that wait for a thread which has the state

    def end(self) -> None:
        self._server = None

    def run(self, coroutine: AnyCoroutine, step: Callable[[], Any]) -> Any:
        """Run one step of ``coroutine``, and watch the tasks that the step starts."""
        server = self._server
        if server is None or self._is_running:  # an eager task begins within the step that starts it
            return step()
        self._before_step(server)
        self._in_threads.discard(coroutine)
        loop = asyncio.get_running_loop()
        factory = loop.get_task_factory()
        watching_factory = partial(self._make_task, factory)
        loop.set_task_factory(watching_factory)
        self._is_running = True
        try:
            return step()
        finally:
            self._is_running = False
            if loop.get_task_factory() is watching_factory:
                loop.set_task_factory(factory)
            if _has_passed_state_to_thread(coroutine, server):
                self._in_threads.add(coroutine)
            self._is_unchanged = is_at_savepoint(self._state, server)
            self._left = None if self._is_unchanged else _snapshot(server)

    def _make_task(self, factory: Any, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        watched = WatchedCoroutine(coroutine, self) if isinstance(coroutine, Coroutine) else coroutine
        return asyncio.Task(watched, loop=loop, **options) if factory is None else factory(loop, watched, **options)

    def _before_step(self, server: Any) -> None:
        state = self._state
        if self._in_threads:  # what has changed meanwhile counts as a change of the call
            return
        if self._is_unchanged:
            set_savepoint(state, server)
        elif self._left is not None:
            found = _snapshot(server)
            if self._log_lost_changes not in (state.undo_log or ()):  # the earlier changes are settled
                self._changed_by_others.clear()
                state.on_rollback(self._log_lost_changes)
            self._changed_by_others.update(name for name, value in self._left.items() if found[name] != value)

    def _log_lost_changes(self) -> None:
        key = self._state.store_key
        names = ", ".join(sorted(self._changed_by_others))
        if names and self._state.writer.may_log((key.kind, TASK_CHANGE_DROPPED, names)):
            log.warning(TASK_CHANGE_DROPPED, *key, names)


class WatchedCoroutine(Coroutine[Any, Any, Any]):
    """Passes each step of a coroutine through ``CallSteps``."""

    def __init__(self, coroutine: AnyCoroutine, steps: CallSteps) -> None:
        self._coroutine = coroutine
        self._steps = steps

    def __await__(self) -> Generator[Any, Any, Any]:
        return cast("Generator[Any, Any, Any]", self)

    def __getattr__(self, name: str) -> Any:
        """Pass on ``cr_frame`` and the like, with which reports show where a coroutine waits."""
        return getattr(self._coroutine, name)

    def __next__(self) -> Any:
        return self.send(None)

    def send(self, value: Any) -> Any:
        return self._steps.run(self._coroutine, partial(self._coroutine.send, value))

    def throw(self, *error: Any) -> Any:
        return self._steps.run(self._coroutine, partial(self._coroutine.throw, *error))

    def close(self) -> None:
        self._coroutine.close()


def _has_passed_state_to_thread(coroutine: AnyCoroutine, server: Any) -> bool:
    """Return whether a coroutine waits in ``asyncio.to_thread`` for a function that has a part of the state."""
    frame = next((each for each in frames_of(coroutine) if each.f_code is asyncio.to_thread.__code__), None)
    if frame is None:
        return False
    passed = partial(variable_in(frame, "func"), *variable_in(frame, "args"), **variable_in(frame, "kwargs"))
    fields = [vars(server).get(name) for name in server._durable.names]
    ids = {id(each) for each in (server, *fields) if type(each) not in IMMUTABLE}
    return _refers_to(passed, ids | shared_parts(fields))


def _refers_to(value: object, ids: set[int]) -> bool:
    """Return whether a value is one of these objects, or a function that is bound to one."""
    if isinstance(value, partial):
        return any(_refers_to(each, ids) for each in (value.func, *value.args, *value.keywords.values()))
    bound = [value.__self__] if isinstance(value, MethodType | BuiltinMethodType) else enclosed_by(value)
    return any(id(each) in ids for each in (value, *bound))


def _snapshot(server: Any) -> dict[str, object]:
    state: SavedState = server._saved
    attributes = vars(server)
    snapshot: dict[str, object] = {name: encoding_or_id(attributes.get(name)) for name in state.fields.names}
    writes = None if state.rows is None else state.rows.unsettled
    snapshot[WRITES] = 0 if writes is None else writes.added_bytes
    return snapshot
