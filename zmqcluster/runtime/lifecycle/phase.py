"""The phases of a program. It starts, runs and stops; probes ask for that, see tools/monitoring/health.py.

A graceful shutdown has these steps, which share one deadline. Features take part through the node's ``ShutdownPlan``.

    step                what happens                                                         field of the plan
    1. drain            jobs, handlers and groups finish their work, while everything runs   drains
    2. stop the tree    the first process gets its exit signal, and its supervisors stop
    3. stop the rest    processes that outlive the tree stop, such as applications           late_processes
    4. finish writes    commits, casts and outboxes that no supervisor owns are completed    finish_checks
    5. close resources  shared resources close, which all earlier steps may have used        resources
    6. end processes    all remaining processes get an exit signal, and are then killed      after_processes
    7. leave            the node delivers its broadcasts, and leaves the cluster             after_leaving
    8. end the loop     the remaining tasks and threads end, if the node owns its loop

first_process.py runs steps 1 to 5, and run_node.py the others. shutdown.py has the deadline and the waits. It also
drains a server's own handlers on a Bus, which happens only at that server's turn to stop.
"""

import asyncio
from collections.abc import Callable
from dataclasses import field
from typing import Literal

from zmqcluster.core import Scheduler, current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.support.frozen import mutable
from zmqcluster.support.node_local import NodeKey

Phase = Literal["starting", "running", "stopping"]


@mutable
class ShutdownPlan:
    """What the features of one node have registered for its shutdown, in the order of the steps.

    Attributes:
        drains: by owner, a function that takes a time limit and returns a future of the end of that owner's work.
        late_processes: shut down one at a time, the latest first.
        finish_checks: functions that return whether their work is complete.
        resources: the processes that keep shared resources; shut down one at a time, the latest first.
        after_processes: called when all processes have ended. A process that starts during step 6 gets no exit signal,
            so it cannot tell its owner of the node's end.
        after_leaving: called at the end of ``Node.stop``, even if the shutdown was not graceful.
    """

    drains: dict[str, Callable[[float], asyncio.Future[None]]] = field(default_factory=dict)
    late_processes: list[Pid] = field(default_factory=list)
    finish_checks: list[Callable[[], bool]] = field(default_factory=list)
    resources: list[Pid] = field(default_factory=list)
    after_processes: list[Callable[[], None]] = field(default_factory=list)
    after_leaving: list[Callable[[], None]] = field(default_factory=list)


PHASE: NodeKey[Phase] = NodeKey("runtime.phase")
PLAN: NodeKey[ShutdownPlan] = NodeKey("runtime.shutdown_plan")
PROCESSES: NodeKey[Literal["ending", "ended"]] = NodeKey("runtime.processes")  # set during step 6, and after it


def set_phase(scheduler: Scheduler, phase: Phase) -> None:
    """Enter ``phase``. A program that stops does not run again."""
    if phase_of(scheduler) != "stopping":
        scheduler.node_local[PHASE] = phase


def phase_of(scheduler: Scheduler) -> Phase:
    return scheduler.node_local.get(PHASE, "starting")


def shutdown_plan(scheduler: Scheduler | None = None) -> ShutdownPlan:
    """Return the plan of a node, by default of the current node."""
    node_local = (scheduler or current_scheduler()).node_local
    if PLAN not in node_local:
        node_local[PLAN] = ShutdownPlan()
    return node_local[PLAN]


def is_ending_processes(scheduler: Scheduler) -> bool:
    """Return whether the shutdown has reached step 6."""
    return PROCESSES in scheduler.node_local
