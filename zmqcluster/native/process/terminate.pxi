# The graceful stop of a server that overrides ``terminate``, and does not trap exits.
#
#    Shutdown from its parent or node ──> handles the messages it has accepted ──> terminate ──> ends
#                                         └── hurry_drain: ProcessExit in its handler ──┘
#
# ``terminate`` is the last part of the cleanup in process_exit.pxi, so the server keeps its names and takes no calls
# meanwhile. It runs at most once, and only after ``init`` has returned. A durable server drains as in draining.pxi. For
# any other server, an Exit of its parent marks the end of the accepted messages.

cdef inline bint has_terminate(Process process) noexcept:
    return process.behaviour is not None and process.behaviour.on_stop is not None


cdef inline void note_init(Process process) noexcept:
    """The process begins with a coroutine, which calls ``end_init`` when the server has started."""
    if has_terminate(process):
        process.flags |= IN_INIT


def end_init():
    """The ``init`` of the running server has returned, so a graceful stop runs its ``terminate`` from now on."""
    cdef Process process = require_running("end_init()")
    process.flags &= ~IN_INIT


def begin_own_terminate():
    """The running server calls ``terminate`` itself. A graceful stop must neither interrupt nor repeat that."""
    cdef Process process = require_running("begin_own_terminate()")
    if has_terminate(process):
        process.flags = process.flags & ~OWES_TERMINATE | TERMINATING


def is_in_terminate():
    """Whether the running process is a server that runs ``terminate``, or is otherwise cleaning up."""
    return bool(require_running("is_in_terminate()").flags & (TERMINATING | CLEANING_UP))


cdef inline void request_terminate(Process process) noexcept:
    """Let ``terminate`` run when the process exits with Shutdown, unless it is ending for an earlier reason."""
    if (has_terminate(process) and not process.bits.traps_exits and not process.exiting
            and not process.flags & (IN_INIT | TERMINATING | CLEANING_UP)):
        process.flags |= OWES_TERMINATE


cdef bint begin_graceful_stop(Process process, object reason, bint linked) except -1:
    """Handle Shutdown from the parent or the node. Return whether the process first finishes its work."""
    cdef Exit mark
    if has_terminate(process) and process.flags & CLEANING_UP:
        return not linked                           # without its parent, the cleanup needs a time limit
    if process.flags & OWES_TERMINATE:
        return True
    request_terminate(process)
    if is_durable(process):
        return begin_drain(process, reason, linked)
    if process.flags & TERMINATING:
        return not linked                           # otherwise nobody would end a ``terminate`` that hangs
    if not is_finishing(process) or is_waiting(process) or process.parent is None:
        return False
    if not process.behaviour.may_finish(process.pid(), reason, linked):
        return False
    process.ensure_extras().stop_reason = reason
    mark = Exit.__new__(Exit)
    mark.pid, mark.reason = process.parent, reason
    deliver(process, mark)
    return True


cdef inline bint is_finishing(Process process) noexcept:
    """Whether the process was told to stop, and handles its last messages before ``terminate``."""
    return (process is not None and process.flags & (OWES_TERMINATE | CLEANING_UP) == OWES_TERMINATE
            and not process.exiting)


cdef inline bint must_terminate(Process process) noexcept:
    """A crash of a linked process, or a Kill, may have followed the graceful stop."""
    return process.flags & OWES_TERMINATE and type(process.outcome) is Shutdown and not process.scheduler.closing


cdef int begin_terminate(Process process, bint was_interrupted) except -1:
    """Make ``terminate`` the coroutine of an exiting process."""
    process.exiting = 0
    process.flags = process.flags & ~OWES_TERMINATE | CLEANING_UP
    refuse_queued_calls(process)
    process.coroutine = process.behaviour.on_stop(process.server, process.outcome, was_interrupted)
    process.phase = SLOW_PATH
    return step(process)


def owes_terminate(Pid pid not None):
    """Whether a server of this node was told to stop, and handles its last messages before ``terminate``."""
    return is_finishing(require_scheduler("owes_terminate()").find_pid(pid))


def overrides_terminate(Pid pid not None):
    """Whether a process of this node is a server whose class overrides ``terminate``."""
    cdef Process process = require_scheduler("overrides_terminate()").find_pid(pid)
    return process is not None and has_terminate(process)
