"""The start of a node's inspector at its first question. Most scripts end before anybody asks, and never import it.

Until then, a plain process has the inspector's name, and the node records its events. That process imports the
inspector in a thread, starts it, and hands over the name and the questions that have arrived.
"""

import sys
from typing import Any

from zmqcluster.core import current_scheduler, set_label
from zmqcluster.runtime.process import receive, register, send, spawn, unregister
from zmqcluster.support.constants import INSPECTOR_NAME
from zmqcluster.support.late_imports import await_import
from zmqcluster.tools.monitoring.recent_events import record_events
lazy from zmqcluster.tools.monitoring import inspect


async def serve_on_demand() -> None:
    """The default service of a node with a name."""
    if current_scheduler().virtual or "zmqcluster.tools.monitoring.inspect" in sys.modules:
        await inspect.serve()
    else:
        record_events()
        await _wait_for_question()


async def _wait_for_question() -> None:
    set_label("Inspector")
    register(INSPECTOR_NAME)
    question = await receive()
    try:
        await await_import(_import_inspector)
    except Exception:  # the callers get this error. It may pass, as a lack of file descriptors does
        unregister(INSPECTOR_NAME)
        spawn(_wait_for_question)
        raise
    await _hand_over(question)


def _import_inspector() -> None:
    """Import the inspector, and what it needs for ``top`` and ``topics``, before the event loop would have to."""
    import zmqcluster.tools.monitoring.inspect
    import zmqcluster.tools.monitoring.queue_readings
    import zmqcluster.tools.monitoring.traffic.node_counts  # noqa: F401


async def _hand_over(question: Any) -> None:
    inspector = await inspect.Inspector.start()
    set_label("keep_inspector")
    unregister(INSPECTOR_NAME)
    register(INSPECTOR_NAME, inspector.pid)
    send(INSPECTOR_NAME, question)
    await inspect.keep_inspector()  # this process must not end, because the callers of those questions monitor it
