"""TimerFailed: the exit reason of a durable server whose alarm, timeout or letter has raised, and will be retried."""

from zmqcluster.exits import Crashed
from zmqcluster.native.message_types import register_stand_in


class TimerFailed(Crashed):
    """A crash that supervisors neither log nor count in ``max_restarts``. Other nodes get it as ``Crashed``.

    The server has logged it, and has saved a pause before the next attempt: see durable/state/agenda.py.
    """

    __slots__ = ()


register_stand_in(TimerFailed, Crashed)
