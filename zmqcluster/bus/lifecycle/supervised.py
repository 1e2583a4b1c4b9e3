"""``SupervisedBus``: the process that keeps an AsyncBus open as the child of a supervisor.

The child counts as one more ``async with`` block of the Bus, from its start until its exit.

The supervisor does not restart this child together with a sibling that has crashed. A close would end the handlers that
``main`` has registered, and nothing would register them again.
"""

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.core import at_end, current_scheduler, set_label, trap_exits
from zmqcluster.core import self as current_pid
from zmqcluster.errors import NoConnectionError
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.lifecycle.first_process import is_stopping


def child_spec_of(lifetime: Lifetime) -> ChildSpec:
    """The supervisor sets no time limit, because the close has the ``shutdown_s`` of the Bus."""
    return ChildSpec(f"AsyncBus({lifetime.scope!r})", SupervisedBus, (lifetime,), shutdown_s=None)


class SupervisedBus(GenServer):
    outlasts_siblings = True

    async def init(self, lifetime: Lifetime) -> None:
        set_label(f"AsyncBus({lifetime.scope!r})")
        trap_exits(True)
        self._lifetime = lifetime
        lifetime.begin_supervised_block(current_scheduler())
        at_end(current_pid(), SupervisedBus, self._end_block)  # a process that is killed skips ``terminate``
        await lifetime.async_attachment()

    async def terminate(self, reason: object) -> None:
        at_end(current_pid(), SupervisedBus, None)
        await self._lifetime.until_closed(self._end_block(), may_raise=False)

    def _end_block(self, _: object = None) -> BusAttachment | None:
        """Unless the program is stopping, ``bus.wait()`` raises, so that a failed tree is not a clean exit."""
        failure = NoConnectionError(f"the bus {self._lifetime.scope!r}", "its supervisor has stopped it")
        return self._lifetime.end_block(None if is_stopping() else failure)
