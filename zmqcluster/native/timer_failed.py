"""The exit reasons of a durable server that restarts from its saved state, although nothing is wrong with it."""

from __future__ import annotations

from zmqcluster.exits import Crashed
from zmqcluster.native.message_types import register_stand_in

__all__ = ["RefusalRestart", "TimerFailed"]


class TimerFailed(Crashed):
    """A crash that supervisors neither log nor count in ``max_restarts``. Other nodes get it as ``Crashed``.

    The server has logged it, and has saved a pause before the next attempt: see durable/state/agenda.py.
    """

    __slots__ = ()


class RefusalRestart(TimerFailed):
    """A worker restarts after a refusal, without a backoff or a report: see durable/server/restart.py."""

    __slots__ = ()


register_stand_in(TimerFailed, Crashed)
register_stand_in(RefusalRestart, Crashed)
