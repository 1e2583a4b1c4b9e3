"""The phase of a program: it starts, runs, and stops. Probes ask for it; see tools/monitoring/health.py."""

from __future__ import annotations

from typing import Literal

from zmqcluster.core import Scheduler
from zmqcluster.support.node_local import NodeKey

__all__ = ["Phase", "phase_of", "set_phase"]

Phase = Literal["starting", "running", "stopping"]
PHASE: NodeKey[Phase] = NodeKey("runtime.phase")


def set_phase(scheduler: Scheduler, phase: Phase) -> None:
    """Enter ``phase``. A program that stops does not run again."""
    if phase_of(scheduler) != "stopping":
        scheduler.node_local[PHASE] = phase


def phase_of(scheduler: Scheduler) -> Phase:
    return scheduler.node_local.get(PHASE, "starting")
