"""Exceptions in a server's method for a *late* publication: one that it handles after step 1 of a graceful shutdown.

A server that moves keeps its subscriptions until its turn: see bus/handlers/handler.py. Its method may then fail
because ``main`` has closed a resource. A crash would keep ``terminate`` from getting ``Shutdown`` and the server's
state. So the subscriptions end, and the server does not crash.

A durable server still crashes, because that undoes the method's change, and its state is in the store. Any server
still crashes on a stored message, because a reply would acknowledge that message.
"""

import logging
from collections.abc import Callable
from typing import Any

from zmqcluster import core
from zmqcluster.core import Call, current_scheduler
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.otp.server.handler_call_format import handler_call_of
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.bus")

# A function for each Bus that has finished step 1. It ends the subscriptions of a server, and says whether it had any.
LATE_SUBSCRIPTIONS: NodeKey[list[Callable[[Pid], bool]]] = NodeKey("otp.late_subscriptions")

FAILED = (
    "%s.%s has failed on a message to %r late in a shutdown, perhaps because main has closed a resource. The server "
    "keeps running until its turn to stop, and leaves all further publications to its next instance"
)


def survives_late_failure(server: Any, message: object, error: BaseException) -> bool:
    """If the running server has failed on a late publication, end its subscriptions, reply, and return True."""
    of_buses = current_scheduler().node_local.get(LATE_SUBSCRIPTIONS)
    if not of_buses or server._durable is not None or not isinstance(message, Call) or core.is_exiting():
        return False
    handled = handler_call_of(message)
    if handled is None or handled.message is None or handled.message.id or type(reason_of(error)) is not Crashed:
        return False
    had_subscriptions = [end_subscriptions(core.self()) for end_subscriptions in of_buses]
    if not any(had_subscriptions):
        return False
    log.warning(FAILED, type(server).__qualname__, handled.method, handled.message.topic, exc_info=error)
    if not message.done():
        message.reply(None)
    return True
