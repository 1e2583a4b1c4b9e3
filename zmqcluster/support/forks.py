"""Fork safety. This module has all of the package's hooks for ``os.fork``, and decides their order.

A forked child has a copy of its parent's memory and descriptors, but only the thread that forked. A fork therefore goes
through these steps:

1. Before the fork, the forking thread enters one *guard* for each ``ForkStage``, in the order of that enum.
2. After the fork, both processes leave the guards in reverse order.
3. The child closes the descriptors of ``close_on_fork``.
4. The child calls the callbacks of ``on_fork``, which release what the parent's running nodes own.
5. The child calls the functions of ``reset_in_child``, which make each module and object forget the parent's nodes.

A program that forks in C, as uWSGI does, *bypasses* Python's hooks. If a node was running, the child has that node's
state without its threads, and would lose messages silently. ``check_fork`` raises an error there. It compares
two counters, so it is cheap enough for every call; the compiled outbox of a Bus makes the same comparison.
A child hangs inside uWSGI if another thread had the GIL, before any Python code runs. So program/host/host_thread.py
warns in uWSGI's master.

Only native/viewed_slots.pxi has handlers of its own, in C, because no Python code may run between them and the fork.
"""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from enum import IntEnum
from functools import cache, partial
from types import MethodType
from typing import Protocol
from weakref import ref

from zmqcluster.errors import UsageError
from zmqcluster.support.interrupts import run_to_end
from zmqcluster.support.private_names import PYTHON, private_attribute
from zmqcluster.support.system.descriptors import replace_by_null
from zmqcluster.support.system.fork_count import fork_depth
from zmqcluster.support.system.processes import process_status

BYPASSED = (
    "this process was forked without Python's fork hooks while its parent was running a node, so it cannot use "
    "zmqcluster, and nothing was sent. Start uWSGI with --lazy-apps, or do not use a Bus or a client before the fork"
)


class ForkStage(IntEnum):
    """The order of the guards. A thread that holds one stage's lock must never wait for an earlier stage's lock."""

    STARTS = 1  # waits for the nodes that are starting, which need the locks below: bus/lifecycle/
    SQLITE = 2  # waits for running transactions, and closes the connections: stores/sqlite/forks.py
    IMPORTS = 3  # ``import_lock``
    DESCRIPTORS = 4  # ``fork_lock``
    SIGNALS = 5  # blocks SIGTERM and SIGINT, so it comes after all waits: runtime/lifecycle/run_node.py
    BUS_SIGNALS = 6  # the same for the handlers of a Bus, which may have replaced those: bus/lifecycle/signals.py
    TASK = 7  # takes no lock, and only notes which task is forking: runtime/forked_child.py


class HasDescriptor(Protocol):
    def fileno(self) -> int:
        """Once it is closed, return -1 as a socket does, or raise ValueError as a file does."""
        ...


# Hold this lock while a descriptor is open but not yet registered here, and during an import in a function. A child
# would otherwise keep that descriptor, or wait forever for the half-done import.
fork_lock = threading.RLock()
# The thread of late_imports.py holds this lock instead, because a node's loop needs ``fork_lock`` and must not wait.
import_lock = threading.RLock()

_guards: dict[ForkStage, Callable[[], AbstractContextManager[object]]] = {
    ForkStage.IMPORTS: lambda: import_lock,
    ForkStage.DESCRIPTORS: lambda: fork_lock,
}
_entered: dict[int, ExitStack] = {}  # the guards, by the thread that is forking
_holders: set[ref[HasDescriptor]] = set()
_callbacks: dict[object, Callable[[], object]] = {}
_resets: dict[object, Callable[[], object]] = {}
_gunicorn_steps: list[Callable[[], object]] = []
_known_depth = fork_depth()
_is_unusable = False


def guard_forks(stage: ForkStage, guard: Callable[[], AbstractContextManager[object]]) -> None:
    """Run each fork inside ``with guard():``. A stage has one guard."""
    _guards[stage] = guard


@contextmanager
def blocked_signals(numbers: set[signal.Signals], restore: Callable[[], None]) -> Iterator[None]:
    """A guard: block these signals until the child has called ``restore``, which removes the package's handlers.

    A process pool may terminate its child at once. A handler would then run in a hook, where it cannot end the child.
    """
    parent = os.getpid()
    blocked = numbers - signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    try:
        yield
    finally:
        if os.getpid() != parent:
            restore()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, blocked)


@cache
def precede_other_hooks() -> None:
    """Enter the guards before the hooks of the libraries imported so far, whose locks a starting node may need."""
    os.register_at_fork(before=_before_fork)  # the latest hook runs first


def close_on_fork(holder: HasDescriptor) -> None:
    """Have each forked child close the descriptor that ``holder`` has at that moment."""
    _holders.add(ref(holder, _holders.discard))  # the callback of a WeakSet is Python code, where Ctrl-C would be lost


def on_fork(callback: Callable[[], object]) -> Callable[[], object]:
    """Call ``callback`` in each child that is forked while a node runs. Call the result when that node has stopped."""
    check_fork()
    key = object()
    _callbacks[key] = callback
    return partial(_callbacks.pop, key, None)


def reset_in_child(reset: Callable[[], object]) -> None:
    """Call ``reset`` in every forked child, and in its children. That of the compiled core runs first.

    A method is called only while its object exists, so an object can register itself when it is created.
    """
    key = object()
    if isinstance(reset, MethodType):  # WeakMethod would print an error if the object goes at the interpreter's exit
        _resets[key] = partial(_call_if_alive, reset.__func__, ref(reset.__self__, partial(_resets.pop, key)))
    else:
        _resets[key] = reset


def _call_if_alive(method: Callable[..., object], reference: ref[object]) -> None:
    if (owner := reference()) is not None:
        method(owner)


def call_in_gunicorn_worker(step: Callable[[], object]) -> None:
    """In a reset: if the child is a worker of gunicorn, call ``step`` after all resets. So ``step`` may log."""
    _gunicorn_steps.append(step)


def is_forked() -> bool:
    """Return whether this process is a forked child.

    A child may import zmqcluster after the fork. Then only Linux, or multiprocessing, knows that it is one.
    """
    if fork_depth():
        return True
    if status := process_status():
        return status.is_forked
    module = sys.modules.get("multiprocessing.process")
    return module is not None and module.parent_process() is not None


def check_fork() -> None:
    """Raise UsageError if a fork has bypassed Python's hooks while a node was running."""
    notice_bypass()
    if _is_unusable:
        raise UsageError(BYPASSED)


def notice_bypass() -> None:
    """After such a fork, forget the parent's nodes, so that nothing waits for them. No node can start any more."""
    global _known_depth, _is_unusable
    if _known_depth != fork_depth() and threading.get_ident() not in _entered:
        _is_unusable = _is_unusable or bool(_callbacks)
        _known_depth = fork_depth()
        if _is_unusable:
            _free_lost_locks()
            _forget_parent()


def _before_fork() -> None:
    if threading.get_ident() not in _entered:
        notice_bypass()
        entered = _entered[threading.get_ident()] = ExitStack()

        def enter(stage: ForkStage) -> None:
            if stage in _guards:  # an earlier stage may have waited for its import
                entered.enter_context(_guards[stage]())

        _call_all([partial(enter, stage) for stage in ForkStage])


def _leave_guards() -> None:
    if threading.get_ident() in _entered:
        _entered[threading.get_ident()].close()
        del _entered[threading.get_ident()]


def _after_fork_in_child() -> None:
    global _known_depth, _is_unusable
    _known_depth = fork_depth()
    _is_unusable = _free_lost_locks()  # even a refused worker of uWSGI can have a working child
    _call_all([_leave_guards, _entered.clear, _forget_parent])
    caller = sys._getframe().f_back
    if caller is not None and caller.f_code.co_qualname == "Arbiter.spawn_worker":
        _call_all(_gunicorn_steps)
    _gunicorn_steps.clear()


def _free_lost_locks() -> bool:
    """In a child: return whether a thread of the parent had a lock, which a caller would wait for forever."""
    was_lost = False
    for lock in (import_lock, fork_lock):
        if lock.acquire(blocking=False):
            lock.release()
        else:
            private_attribute(PYTHON, lock, "_at_fork_reinit")()
            was_lost = True
    return was_lost


def _forget_parent() -> None:
    resets = _resets.copy().values()
    steps = [_close_holders, *_callbacks.values(), *resets]  # holders first: a callback lowers the descriptor limit
    _callbacks.clear()
    _call_all(steps)


def _close_holders() -> None:
    fds: list[int] = []
    for reference in _holders.copy():
        if (holder := reference()) is not None:
            with suppress(ValueError):
                fds.append(holder.fileno())
    _holders.clear()
    replace_by_null([fd for fd in fds if fd >= 0])


def _call_all(steps: list[Callable[[], object]]) -> None:
    """Call the steps in order, also after one has raised: a hook cannot stop the fork. Python prints the exception."""
    with ExitStack() as stack:
        for step in reversed(steps):
            stack.callback(step)


os.register_at_fork(
    before=_before_fork,
    after_in_parent=partial(run_to_end, _leave_guards),  # a Ctrl-C during the fork is raised in this hook
    after_in_child=partial(run_to_end, _after_fork_in_child),
)
