"""The warning of ``runnode`` about workers and limits that the project's client lists, and that no node runs.

Their jobs and mail are accepted all the same, and wait in the store.
"""

import asyncio
import logging
from collections.abc import Sequence
from typing import Any

from zmqcluster.core import current_scheduler
from zmqcluster.durable.limits.limit import Limit
from zmqcluster.durable.workers.api import Workers
from zmqcluster.durable.workers.waker import PREFIX
from zmqcluster.errors import ClusterError, NoProcessError
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.phase import phase_of

log = logging.getLogger("zmqcluster.durable")

JOIN_S = 10.0  # for the other nodes to start and connect
ANSWER_S = 5.0
WARNING = (
    "no node of this cluster runs %s, which CLIENT lists: calls to them fail, and their jobs and mail wait. "
    "To run all that CLIENT lists, start a node with: runnode --app %s"
)


async def warn_of_unhosted(parts: Sequence[object], app: str) -> None:
    """Service of a node that checks once, after its start. ``app`` is the value of ``--app`` that runs the parts."""
    await asyncio.sleep(JOIN_S)
    while phase_of(current_scheduler()) == "starting":
        await asyncio.sleep(JOIN_S)
    durable = [part for part in parts if isinstance(part, Workers | Limit)]
    unhosted = [_described(part) for part in durable if not await _is_hosted(part)]
    if unhosted and phase_of(current_scheduler()) == "running":
        log.warning(WARNING, ", ".join(unhosted), app)


def _described(part: Workers[Any] | Limit) -> str:
    return f"the limit {part.name!r}" if isinstance(part, Limit) else f"the workers {part.names.scope!r}"


async def _is_hosted(part: Workers[Any] | Limit) -> bool:
    workers = part._workers if isinstance(part, Limit) else part
    members = [node().name, *node().nodes_without_clients()]
    return any(await asyncio.gather(*(_may_host(member, workers.names.scope) for member in members)))


async def _may_host(member: str, kind: str) -> bool:
    """Only a host has the waker of a kind."""
    try:
        await current_scheduler().call((PREFIX + kind, member), (), ANSWER_S, "$get_statistics")
    except NoProcessError:
        return False
    except ClusterError:  # a busy node is no reason for a false warning
        return True
    return True
