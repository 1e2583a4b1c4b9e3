"""Execution of one try of a task, with its signals.

It runs in a thread, like a view. An async task gets an event loop of its own, so no task can block the node.

A try *ends* once: when its function returns or raises, or when its time is up. Python cannot stop a thread, so the
thread of a try whose time is up is *abandoned*: it runs on. No other try of that task begins in this process until it
has ended. If it returns and the task has a retry left, that *late success* takes the place of the retry.
"""

import asyncio
import logging
import threading
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from asgiref.sync import async_to_sync, iscoroutinefunction
from django.tasks import signals, task_backends
from django.tasks.base import TaskContext, TaskResult
from django.utils.module_loading import import_string

from zmqcluster.django.records import Record, awaiting_retry, now_s, result_of, to_json
from zmqcluster.durable.jobs.tries import STEP
from zmqcluster.errors import ProcessExit
from zmqcluster.integrations.sentry import name_work, report_failure
from zmqcluster.runtime.forked_child import call_or_end_child

log = logging.getLogger("zmqcluster.durable")

TRACEBACK_LENGTH_MAX = 50_000
ABANDONED_MAX = 30  # each may have a connection to the database
LATE_SUCCESSES_MAX = 1_000  # the task of one that is dropped runs again
OWN_THREAD = "an earlier try of this task still runs in a thread of this node. The task continues when that has ended"
FAILED = "the task %s (%s) has failed"
TOO_LATE = "the task {} has not ended within {:g} s, and may have had its effect"
NO_THREAD = "{} threads of this node still run after their timeout_s, {} of them in {}. It runs when these have ended"

_lock = threading.Lock()
_abandoned = Counter[str]()  # the threads of this process, by the path of their task
_running: set[str] = set()  # the ids of the tasks that have a thread in this process
_late_successes: dict[str, tuple[Execution, Ending]] = {}  # by the id of their task, the oldest first


class Ending(NamedTuple):
    """How a try has ended: the new entries of the task's progress, and its exception if it has failed."""

    entries: Record
    error: BaseException | None = None


class Execution:
    """One try of the task ``result``. Django logs a receiver that raises, and the task goes on."""

    def __init__(self, result: TaskResult[..., Any], request: Record, progress: Record) -> None:
        self.request = request
        self.progress = progress
        self._result = result
        self._ending: Ending | None = None
        self._is_running = False
        self._is_abandoned = False
        self._cancel: Callable[[], object] | None = None  # of an async task

    def run(self, is_last: bool = True, may_time_out: bool = False) -> Ending:
        """Run the task in this thread. Unless it ``is_last``, a try that fails does not finish the task."""
        with _lock:
            if self._ending is not None:
                return self._ending
            self._is_running = True
            _running.add(self._result.id)
            _late_successes.pop(self._result.id, None)  # from before the task was cancelled and retried
        try:
            ending = self._call(may_time_out)
            with _lock:
                if self._ending is not None:
                    if ending.error is None and not is_last:
                        self._keep_late_success(ending, self._ending)
                    return self._ending
                self._ending = ending
            self.announce(ending, is_last)
            return ending
        finally:
            with _lock:
                self._is_running = False
                _running.discard(self._result.id)
                if self._is_abandoned:
                    _abandoned[self.request["path"]] -= 1

    def _keep_late_success(self, success: Ending, timeout: Ending) -> None:
        self.progress = awaiting_retry(self.progress, timeout.entries["error"])
        _late_successes[self._result.id] = (self, success)
        if len(_late_successes) > LATE_SUCCESSES_MAX:
            del _late_successes[next(iter(_late_successes))]

    def abandon(self, timeout_s: float) -> tuple[Ending, bool]:
        """End a try whose time is up. Return its ending, and whether the caller must ``announce`` that."""
        error = TimeoutError(TOO_LATE.format(self.request["path"], timeout_s))
        with _lock:
            if self._is_running:
                self._is_abandoned = True
                _abandoned[self.request["path"]] += 1
            if self._ending is not None:  # only its receivers are late
                return self._ending, False
            self._ending = _failed(error)
        if self._cancel is not None:
            with suppress(RuntimeError):  # the task has just ended, and its loop is closed
                self._cancel()
        return self._ending, True

    def announce(self, ending: Ending, is_last: bool) -> None:
        """Send ``task_finished`` and report a failure, unless the task will be tried again."""
        if ending.error is None:
            self._send_finished(ending)
        elif is_last:
            try:
                raise ending.error  # receivers read exc_info()
            except BaseException:
                self._send_finished(ending)
                # In this context, so that Sentry sees the three reports as one.
                if STEP.get() is not None:  # else it runs in its caller, under Django's test runner
                    log.exception(FAILED, self.request["path"], self._result.id)
                report_failure(ending.error)

    def _send_finished(self, ending: Ending) -> None:
        begun = self._result
        result = result_of(begun.backend, begun.id, self.request, self.progress | ending.entries, begun.task)
        signals.task_finished.send_robust(self._sender(), task_result=result)

    def _sender(self) -> type[Any]:
        """Return the class of the backend. ``get_backend`` would make an instance for each task."""
        sender: type[Any] = import_string(task_backends.settings[self._result.backend]["BACKEND"])
        return sender

    def _call(self, may_time_out: bool) -> Ending:
        result = self._result
        task = result.task
        name_work(self.request["path"])
        signals.task_started.send_robust(self._sender(), task_result=result)
        context = [TaskContext(task_result=result)] if task.takes_context else []
        call = async_to_sync(self._call_async) if may_time_out and iscoroutinefunction(task.func) else task.call
        try:
            returned = call_or_end_child(partial(call, *context, *result.args, **result.kwargs))
            value = to_json(f"the return value of {task.module_path}", returned)
        except BaseException as error:
            is_ctrl_c = isinstance(error, KeyboardInterrupt) and threading.current_thread() is threading.main_thread()
            if is_ctrl_c or isinstance(error, ProcessExit):  # in a test; or the task's job is held
                raise
            return _failed(error)
        return Ending({"status": "SUCCESSFUL", "finished_at": now_s(), "return_value": value})

    async def _call_async(self, /, *arguments: Any, **keywords: Any) -> Any:
        running = asyncio.current_task()
        assert running is not None
        loop = running.get_loop()
        self._cancel = lambda: loop.call_soon_threadsafe(running.cancel)
        if self._ending is not None:  # its time was up before it could be cancelled
            raise TimeoutError
        returned = await self._result.task.acall(*arguments, **keywords)
        if self._is_abandoned and running.cancelling():  # it has caught the cancellation, so its work may be undone
            raise TimeoutError
        return returned


def has_late_success(result_id: str) -> bool:
    return result_id in _late_successes


def take_late_success(result_id: str) -> tuple[Execution, Ending] | None:
    """Return the try of a task that has succeeded after its timeout, and forget it. Ask ``why_no_thread`` first."""
    with _lock:
        return _late_successes.pop(result_id, None)


def why_no_thread(path: str, result_id: str) -> str:
    """Return why a task must not begin in this process, or "". Tasks that have left no thread behind always may."""
    with _lock:
        if result_id in _running:
            return OWN_THREAD
        own_count = _abandoned[path]
        is_refused = own_count > 0 and _abandoned.total() >= ABANDONED_MAX
        return NO_THREAD.format(_abandoned.total(), own_count, path) if is_refused else ""


def _failed(error: BaseException) -> Ending:
    return Ending(failure(type(error), "".join(traceback.format_exception(error))), error)


def failure(kind: type[BaseException], text: str) -> Record:
    """Return the entries of the progress of a task that has failed."""
    if len(text) > TRACEBACK_LENGTH_MAX:
        text = f"{text[: TRACEBACK_LENGTH_MAX // 2]}\n...\n{text[-TRACEBACK_LENGTH_MAX // 2 :]}"
    text = text.encode(errors="backslashreplace").decode()
    error = {"class": f"{kind.__module__}.{kind.__qualname__}", "traceback": text}
    return {"status": "FAILED", "finished_at": now_s(), "error": error}
