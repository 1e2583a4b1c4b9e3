"""Lost callers: fails the calls whose only possible replier has crashed or was killed.

    handle_call ── spawn(work, caller), then NoReply ──> work raises, or is killed ──> ServerExited for the caller

A server that returns NoReply leaves the reply to whichever process holds the caller. When a process exits, the callers
it held are searched for in the variables of its code, in its server state, and in its unhandled messages. A process
that exits with Normal has no such code any more, and may have handed the reply to another process on purpose.

A call fails only if nobody else can reply: neither the server, nor the process that sent the exit signal, nor a process
that is notified of the exit and may take over. If finding that out takes too long, the caller waits until its timeout.
"""

from contextlib import suppress
from typing import Any

from zmqcluster.core import Call, Process, current_scheduler
from zmqcluster.errors import ServerExited
from zmqcluster.ids import Pid
from zmqcluster.runtime.remote.callers import Caller, is_lost
from zmqcluster.runtime.remote.process_contents import may_have, values_within, variables_of_error


def tell_lost_callers(process: Process, reason: Any) -> None:
    """Fail the calls that nobody can reply to any more.

    Args:
        process: the exiting process, which still has its names, its state and its messages.
        reason: its exit reason.
    """
    ended_by, *contents = process.contents()
    variables = [*variables_of_error(getattr(reason, "exception", None)), *variables_of_error(ended_by)]
    found: list[Call | Caller] = []
    with suppress(Exception):  # TooManyValues, or what an object of the program raises when it is inspected
        for value in values_within([*contents, *variables]):
            if isinstance(value, Call | Caller):
                found.append(value)
    if not found:
        return
    scheduler = current_scheduler()
    pid = Pid(scheduler.node, scheduler.incarnation, process.id)
    others = {each for each in process.informed_pids() if each.node == scheduler.node and each != pid}
    for caller in found:
        if isinstance(caller, Call) and caller.put_off_by in (None, pid):
            continue  # the core fails it when the process has ended
        if any(may_have(scheduler, each, caller) for each in others - {getattr(caller, "client", None)}):
            continue
        if isinstance(caller, Caller):
            caller.give_up(pid, reason)
        elif is_lost(caller):
            caller.fail(ServerExited(pid, reason))
