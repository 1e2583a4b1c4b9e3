"""Introspection: reads bytecode, the frames of coroutines, and the private names of the standard library.

It answers what a task awaits, who waits for it, what a coroutine holds, where another thread is, and what a caller will
do with a result. All of that may change with a release of Python, so it stays in this file.
tests/conformance/test_interpreter_access.py refuses new uses elsewhere.

asyncio has no public way to ask these. An attribute that a release of Python has removed raises ConfigError. Frames
and callbacks are recognised by their names, and a changed name would only make us find less, so ``check_frames``
looks for that. The functions accept any future: a process has these attributes too, and other classes show nothing.

The names of asyncio's protocol for tasks and loops, such as ``_enter_task`` and ``_get_running_loop``, are documented
for extensions, and are used where they are needed.
"""

import asyncio
import atexit
import concurrent.futures.thread
import contextlib
import dis
import functools
import gc
import inspect
import logging
import os
import sys
import threading
import traceback
from collections.abc import Callable, Iterable, Iterator
from opcode import opmap, opname
from types import AsyncGeneratorType, CellType, CoroutineType, FrameType, MethodType
from typing import Any

from zmqcluster import errors
from zmqcluster.core import Process
from zmqcluster.support.private_names import PYTHON, changed_in, private_attribute

log = logging.getLogger("zmqcluster")

GATHER_CLASS: type[Any] = private_attribute(PYTHON, asyncio.tasks, "_GatheringFuture")
GATHERING_CALLBACKS = ("gather.<locals>._done_callback", "TaskGroup._on_task_done")
GENERATOR_MANAGERS: tuple[type[Any], ...] = (
    private_attribute(PYTHON, contextlib, "_GeneratorContextManager"),
    private_attribute(PYTHON, contextlib, "_AsyncGeneratorContextManager"),
)
CHANGED_FRAME = "%s. Until then a waiting job may stay in memory, and a resumed one waits for its timeouts again"

# Names of instructions.
PADDING = ("CACHE", "EXTENDED_ARG")
AWAIT = (
    *("GET_AWAITABLE", "LOAD_CONST", "SEND", "YIELD_VALUE", "RESUME", "JUMP_BACKWARD_NO_INTERRUPT", "END_SEND"),
    *("PUSH_NULL", "LOAD_COMMON_CONSTANT"),
)
DROP_OR_TEST_PREFIXES = ("POP_TOP", "POP_JUMP", "JUMP_IF", "TO_BOOL", "UNARY_NOT")
INSTRUCTION_BYTES = 2
BEGINS_WITH = opmap["LOAD_SPECIAL"]

PACKAGE = os.path.dirname(errors.__file__) + os.sep
STANDARD_LIBRARY = (os.path.dirname(os.__file__) + os.sep, "<frozen ")
INSTALLED = {"site-packages", "dist-packages"}


# --- bytecode: what the frame ``caller`` will do with the result of the call that it is making


def is_awaited(caller: FrameType) -> bool:
    """Whether the caller will await the result at once."""
    if not caller.f_code.co_flags & inspect.CO_COROUTINE:
        return False
    return _next_instruction(caller, PADDING) == "GET_AWAITABLE"


def is_dropped(caller: FrameType) -> bool:
    """Whether the caller will discard the result, with or without awaiting it first."""
    return _next_instruction(caller, PADDING + AWAIT) == "POP_TOP"


def is_dropped_or_tested(caller: FrameType, method: str) -> bool:
    """Whether the caller will discard the result of ``method``, or use it as a condition, without awaiting it."""
    if not _next_instruction(caller, PADDING).startswith(DROP_OR_TEST_PREFIXES):
        return False
    if "map" not in caller.f_code.co_names:
        return True
    # ``map`` has no frame. In ``calls.extend(map(job.cancel, ids))`` the dropped result is that of ``extend``.
    names = _names_in_call(caller)
    return method in names and "map" not in names


def may_be_in_async_with() -> bool:
    """Whether any coroutine on the running stack has a ``with`` or an ``async with`` anywhere in its code."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        code = frame.f_code
        is_async = code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR)
        if is_async and BEGINS_WITH in code.co_code[::INSTRUCTION_BYTES]:
            return True
        frame = frame.f_back
    return False


def bytecode_of(function: object) -> tuple[object, ...]:
    """Return the instructions, names and constants of a function, which do not depend on the path of its file."""
    code = _code_of(function)
    return () if code is None else (code.co_code, code.co_names, code.co_consts)


def _names_in_call(caller: FrameType) -> set[object]:
    """Return the global names and the attributes on the lines of the call that ``caller`` is making."""
    instructions = list(dis.get_instructions(caller.f_code))
    call = [each for each in instructions if each.offset <= caller.f_lasti][-1].positions
    if call is None or call.lineno is None or call.end_lineno is None:
        return set()
    lines = range(call.lineno, call.end_lineno + 1)
    on_lines = [each for each in instructions if each.positions and each.positions.lineno in lines]
    return {each.argval for each in on_lines if each.opcode in dis.hasname}


def _next_instruction(caller: FrameType, skipped: tuple[str, ...]) -> str:
    code = caller.f_code.co_code
    position = caller.f_lasti + INSTRUCTION_BYTES
    while opname[code[position]] in skipped:
        position += INSTRUCTION_BYTES
    return opname[code[position]]


# --- coroutines. Only the garbage collector shows the stack of a frame, which has its context managers


def chain_of(task: Any) -> list[Any]:
    """Return the coroutine of a task, the one that it awaits, and so on. A compiled coroutine ends the chain."""
    check_frames()
    chain = []
    coroutine = task.get_coro()
    while coroutine is not None and getattr(coroutine, "cr_frame", None) is not None:
        chain.append(coroutine)
        if coroutine.cr_running:  # an exception is thrown through it: what it awaits is on top of its stack
            inner = [each for each in gc.get_referents(coroutine) if type(each) is CoroutineType and each.cr_running]
            coroutine = next((each for each in reversed(inner) if each not in chain), None)
        else:
            coroutine = coroutine.cr_await
    return chain


def frames_of(awaited: Any) -> Iterator[FrameType]:
    """Yield the frames of a waiting coroutine and of all that it awaits, through generators and compiled coroutines."""
    wrappers = ("anext_awaitable", "async_generator_asend", "coroutine_wrapper")
    wrapped = (*wrappers, "async_generator", "coroutine")  # by name, which a compiled coroutine has too
    while awaited is not None:
        frame = None
        if type(awaited) is AsyncGeneratorType:
            frame, awaited = awaited.ag_frame, awaited.ag_await
        elif type(awaited) is CoroutineType:
            frame, awaited = awaited.cr_frame, awaited.cr_await
        elif type(awaited).__name__ in wrappers:
            awaited = next((each for each in gc.get_referents(awaited) if type(each).__name__ in wrapped), None)
        else:
            awaited = getattr(awaited, "cr_await", None)
        if frame is not None:
            yield frame


def running_frame(coroutine: Any) -> FrameType | None:
    """Return the frame of a coroutine that some thread is running now."""
    return coroutine.cr_frame if type(coroutine) is CoroutineType and coroutine.cr_running else None


def held_by(coroutine: Any) -> Iterator[Any]:
    """Iterate over the variables and context managers of a coroutine. Its stack has the ``__aexit__`` of each block."""
    todo = gc.get_referents(coroutine)
    seen = set()
    while todo:
        each = todo.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        if type(each) in (MethodType, CellType):
            todo += gc.get_referents(each)
        elif (contents := contents_of_manager(each)) is not None:
            todo += gc.get_referents(*contents)
        else:
            yield each


def variables_of(coroutine: Any) -> list[Any]:
    """Return the values of the variables of a coroutine, and of those that it awaits."""
    variables: list[Any] = []
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        variables += frame.f_locals.values()
        coroutine = coroutine.cr_await
    return variables


def variable_in(frame: FrameType, name: str) -> Any:
    """Return the value of a variable in a running function; None if it has none of that name."""
    return frame.f_locals.get(name)


def errors_held_by(task: Any) -> list[BaseException]:
    """Return the exceptions that a waiting task is handling, or has in its variables."""
    return [each for each in gc.get_referents(*chain_of(task)) if issubclass(type(each), BaseException)]


def is_handling(task: Any, error_type: type[BaseException]) -> bool:
    """Whether a task waits in an ``except``, a ``finally`` or an ``__aexit__`` with such an exception."""
    return any(type(each) is error_type for each in errors_held_by(task))


def module_of(coroutine: Any) -> str:
    """Return the name of the module that defines a coroutine; "" if it is compiled or has ended."""
    return _global_of(coroutine, "__name__")


def package_of(coroutine: Any) -> str:
    """Return the name of the package that contains ``module_of``."""
    return _global_of(coroutine, "__package__")


def _global_of(coroutine: Any, name: str) -> str:
    frame = getattr(coroutine, "cr_frame", None)
    if frame is None:
        return ""
    return frame.f_globals.get(name) or ""


def ids_used_by_tasks() -> set[int]:
    """Return the ids of what the functions of asyncio's tasks refer to, such as the ``self`` of a method."""
    variables = gc.get_referents(*(task.get_coro() for task in asyncio.all_tasks()))
    enclosed = gc.get_referents(*(each for each in variables if type(each) is CellType))
    return {id(each) for each in (*variables, *enclosed)}


def enclosed_by(function: object) -> list[Any]:
    """Return the values of the closure of a function."""
    return gc.get_referents(*getattr(function, "__closure__", None) or ())


def items_of(collection: object) -> list[Any]:
    """Return the items of a list, tuple or set, or the values and keys of a dict. Keys that are text may be missing."""
    return gc.get_referents(collection)


# --- the private state of asyncio, contextlib, threading and multiprocessing


def _read(owner: object, name: str) -> Any:
    return private_attribute(PYTHON, owner, name)


def awaited_by(task: object) -> Any:
    """Return the future that a task is waiting for, or None."""
    return _read(task, "_fut_waiter") if isinstance(task, (Process, asyncio.Task)) else None


def has_exception(task: object) -> bool:
    """Whether a task has raised. Unlike ``task.exception()``, this keeps asyncio's log of an unretrieved error."""
    return isinstance(task, (Process, asyncio.Future)) and _read(task, "_exception") is not None


def callbacks_of(future: object) -> list[Any]:
    """Return the done callbacks of a future."""
    if not isinstance(future, (Process, asyncio.Future)):
        return []
    return [callback for callback, _context in _read(future, "_callbacks") or ()]


def is_gather(value: object) -> bool:
    return type(value) is GATHER_CLASS


def children_of(future: object) -> Iterable[Any]:
    """Return the futures that the result of ``asyncio.gather`` waits for; none for any other future."""
    return _read(future, "_children") if is_gather(future) else ()


def tasks_of_group(group: asyncio.TaskGroup) -> set[Any]:
    """Return the unfinished tasks of a TaskGroup."""
    tasks: set[Any] = _read(group, "_tasks")
    return tasks


def is_gathering_callback(callback: object) -> bool:
    """Whether a done callback is that of ``asyncio.gather`` or of a TaskGroup."""
    return getattr(callback, "__qualname__", "") in GATHERING_CALLBACKS


def is_gathered_by(parent: object, task: object) -> bool:
    """Whether ``parent`` is waiting for a task in ``asyncio.gather``, or at the end of the block of a TaskGroup."""
    awaited = awaited_by(parent)
    if awaited is None:
        return False
    for callback in filter(is_gathering_callback, callbacks_of(task)):
        group = getattr(callback, "__self__", None)
        futures = enclosed_by(callback) if group is None else [_read(group, "_on_completed_fut")]
        if any(each is awaited for each in futures):
            return True
    return False


def cancellers_of(task: object) -> set[Any]:
    """Return the futures whose cancellation reaches a task, through ``await``, ``gather`` and TaskGroups."""
    found: set[Any] = set()
    callbacks = callbacks_of(task)
    while callbacks:
        callback = callbacks.pop()
        owner = getattr(callback, "__self__", None)
        if isinstance(owner, asyncio.TaskGroup):
            above = {_read(owner, "_parent_task")}
        elif is_gathering_callback(callback):
            above = set(filter(is_gather, enclosed_by(callback)))
        else:
            above = {owner} if getattr(callback, "__name__", "") == "task_wakeup" else set()
        for each in above - found:
            found.add(each)
            callbacks += callbacks_of(each)
    return found


def woken_by(owner: object) -> Iterable[Any]:
    """Return the futures that a TaskGroup, or ``as_completed`` or its queue, wakes when one of its tasks ends."""
    if isinstance(owner, asyncio.TaskGroup):
        return [_read(owner, "_parent_task")]
    if type(owner).__name__ == "_AsCompletedIterator":
        return woken_by(_read(owner, "_done"))
    if type(owner) is asyncio.Queue:
        return list(_read(owner, "_getters"))
    return ()


def is_spent(timeout: object) -> bool:
    """Whether this is an ``asyncio.timeout`` without a running timer."""
    return isinstance(timeout, asyncio.Timeout) and _read(timeout, "_timeout_handler") is None


def contents_of_manager(manager: object) -> list[Any] | None:
    """Return the generator of a ``@contextmanager``, or the callbacks of an AsyncExitStack; otherwise None."""
    if type(manager) in GENERATOR_MANAGERS:
        return [_read(manager, "gen")]
    if type(manager) is contextlib.AsyncExitStack:
        return list(_read(manager, "_exit_callbacks"))
    return None


def awaited_in(coroutine: Any) -> list[Any]:
    """Return the futures of a coroutine of ``asyncio.wait`` without a timeout, or of a TaskGroup's exit."""
    frame = coroutine.cr_frame
    module = frame.f_globals.get("__name__")
    if module == "asyncio.tasks" and frame.f_code.co_name == "_wait" and frame.f_locals.get("timeout", 0) is None:
        return list(frame.f_locals.get("fs", ()))
    if module == "asyncio.taskgroups" and isinstance(group := frame.f_locals.get("self"), asyncio.TaskGroup):
        return list(tasks_of_group(group))
    return []


def timer_in(coroutine: Any) -> tuple[Any, asyncio.Future[None]] | None:
    """Return the timer of a coroutine of ``asyncio.wait``, and the future it sets."""
    frame = coroutine.cr_frame
    if frame.f_globals.get("__name__") != "asyncio.tasks":
        return None
    handle = frame.f_locals.get("timeout_handle")
    waiter = frame.f_locals.get("waiter")
    return (handle, waiter) if hasattr(handle, "when") and waiter is not None else None


def is_idle_pool_thread(innermost: FrameType) -> bool:
    """Whether the innermost frame of a thread is that of a ThreadPoolExecutor which waits for work."""
    return bool(innermost.f_code is _read(concurrent.futures.thread, "_worker").__code__)


def is_pool_thread_wanted() -> bool:
    """Whether this thread belongs to a ThreadPoolExecutor in which further work is waiting."""
    frame: FrameType | None = sys._getframe()
    while frame is not None and not is_idle_pool_thread(frame):
        frame = frame.f_back
    return frame is not None and not frame.f_locals["work_queue"].empty()


def is_joining_threads(innermost: FrameType | None) -> bool:
    """Whether the main thread, which has this frame, has ended its program and waits for pools or other threads."""
    shutdown = _read(threading, "_shutdown").__code__
    while innermost is not None and innermost.f_code is not shutdown:
        innermost = innermost.f_back
    return innermost is not None


def is_sending_result(innermost: FrameType | None) -> bool:
    """Whether the thread with this frame is a worker of a ``ProcessPoolExecutor`` that sends the outcome of a task."""
    module = sys.modules.get("concurrent.futures.process")
    if module is None:
        return False
    sending = _read(module, "_sendback_result").__code__
    while innermost is not None and innermost.f_code is not sending:
        innermost = innermost.f_back
    return innermost is not None


def run_pending_exit_functions(frame: FrameType | None) -> None:
    """Run the functions of ``atexit`` now if the main thread, which has this frame, would run them next.

    A child of multiprocessing waits for its threads from another caller, and may have the functions of its parent.
    """
    while frame is not None and frame.f_back is not None:
        frame = frame.f_back
    if is_joining_threads(frame):
        _read(atexit, "_run_exitfuncs")()


def async_generators_of(loop: asyncio.BaseEventLoop) -> list[Any]:
    """Return the asynchronous generators that have begun on a loop, and are not closed."""
    return list(_read(loop, "_asyncgens"))


def call_before_pools_close(callback: Callable[[], None]) -> None:
    """Call ``callback`` at the exit of the program, while pools still accept work. ``atexit`` is too late for that."""
    _read(threading, "_register_atexit")(callback)


def is_importing_main() -> bool:
    """Whether this is a child of multiprocessing that is importing the main module of its parent.

    Source: multiprocessing.spawn, which sets the attribute only for that time. It merely improves an error's text.
    """
    module = sys.modules.get("multiprocessing.process")
    return module is not None and getattr(module.current_process(), "_inheriting", False)


@functools.cache
def check_frames() -> None:
    """Log an error, once, for each of asyncio's frames and callbacks that no longer has the name we look for.

    It does not raise: a tracing library that rewrites these functions must not stop all jobs.
    """
    for detail in _changed_frames():
        log.error(CHANGED_FRAME, changed_in(PYTHON, detail))


def _changed_frames() -> Iterable[str]:
    wait = _code_of(getattr(asyncio.tasks, "_wait", None))
    variables = () if wait is None else (*wait.co_varnames, *wait.co_cellvars)
    if not {"fs", "timeout", "timeout_handle", "waiter"}.issubset(variables):
        yield "the variables of asyncio.tasks._wait"
    gather = _code_of(asyncio.gather)
    inner_functions = () if gather is None else [getattr(each, "co_name", None) for each in gather.co_consts]
    if "_done_callback" not in inner_functions:
        yield "the callback _done_callback of asyncio.gather"
    if not hasattr(asyncio.TaskGroup, "_on_task_done"):
        yield "asyncio.TaskGroup._on_task_done"
    if not hasattr(asyncio.tasks, "_AsCompletedIterator"):
        yield "asyncio.tasks._AsCompletedIterator"


def _code_of(function: Any) -> Any:
    while hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    return getattr(function, "__code__", None)


# --- the stack of another thread, read while that thread may be running. No other module reads one


def calls_of(thread: int) -> list[tuple[FrameType, int]]:
    """Return the frames of a thread with their line numbers, the innermost first; none if it has ended.

    Without the GIL only the innermost is returned: to follow ``f_back`` of a running thread crashes the interpreter.
    """
    frame = sys._current_frames().get(thread)
    if frame is None:
        return []
    return list(traceback.walk_stack(frame)) if sys._is_gil_enabled() else [(frame, frame.f_lineno)]


def calls_in(coroutine: Any) -> list[tuple[FrameType, int]]:
    """As ``calls_of``, for a coroutine of any thread and all that it awaits. If it blocks its loop, for that thread.

    Without the GIL there are none, because another thread may resume it meanwhile.
    """
    if not sys._is_gil_enabled():
        return []
    running = running_frame(coroutine)
    if running is not None:
        stacks = map(calls_of, sys._current_frames())
        return next((calls for calls in stacks if running in dict(calls)), [])
    return [(frame, frame.f_lineno) for frame in frames_of(coroutine)][::-1]


def user_line(runner: object) -> str | None:
    """Return ``driver.py:12 in move`` for a coroutine or the ident of a thread, or None."""
    calls = calls_of(runner) if isinstance(runner, int) else calls_in(runner)
    return line_among((frame.f_code.co_filename, number, frame.f_code.co_name) for frame, number in calls)


def line_among(calls: Iterable[tuple[str, int, str]]) -> str | None:
    """Return such a line for calls, the innermost first, each a file, a line and a function.

    A library's line stands in only if there is no other, because the program itself may be installed as a package.
    """
    of_library = None
    for file, number, function in calls:
        if file.startswith(PACKAGE):
            continue
        line = f"{file}:{number} in {function}"
        if not INSTALLED.isdisjoint(file.split(os.sep)):
            of_library = of_library or line
        elif not file.startswith(STANDARD_LIBRARY):
            return line
    return of_library
