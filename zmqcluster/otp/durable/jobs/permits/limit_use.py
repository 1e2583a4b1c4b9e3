"""The check by which ``forget`` refuses a limit in use, which would lose its holders, backlog and overrides."""

from __future__ import annotations

from zmqcluster.core import current_scheduler
from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.jobs.permits.terms import KIND_PREFIX, key_of_limit
from zmqcluster.otp.durable.peer_requests import answers_of_all
from zmqcluster.otp.durable.state_format import ALARMS, entry_of
from zmqcluster.otp.durable.state_writer import AWAKE
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.store import Key, Store

__all__ = [
    "ANSWER_S", "STALLED_MS",
    "check_not_active", "check_unused", "is_limit", "runs_anywhere", "runs_limit",
]

STALLED_MS = 30_000  # longer than a failover and the next scan for alarms and mail
ANSWER_S = 10.0
IN_USE = (
    "the limit {!r} is in use, and would lose its holders, backlog and overrides. Nothing was deleted: remove the "
    "Limit from all nodes, and try again a minute later"
)


def is_limit(key: Key) -> bool:
    return key.kind == f"{KIND_PREFIX}{key.name}"


async def check_unused(store: Store, key: Key, now_ms: int) -> None:
    if await runs_anywhere(key.name):
        raise UsageError(IN_USE.format(key.name))
    await check_not_active(store, key, now_ms)  # its node may be cut off, or restarting


async def check_not_active(store: Store, key: Key, now_ms: int) -> None:
    """A limit with holders or a backlog keeps moving its alarm. This needs no node."""
    (saved,) = await store.load([key])
    if any(now_ms - due_ms <= STALLED_MS for due_ms in (entry_of(saved.state, ALARMS) or {}).values()):
        raise UsageError(IN_USE.format(key.name))


async def runs_anywhere(name: str) -> bool:
    """Raises ClusterError if a member does not answer."""
    if runs_limit(name):
        return True
    answers = await answers_of_all(runs_limit, name, timeout_s=ANSWER_S)
    return any(answers.values())


@remote(name="zmqcluster.workers:runs_limit")
def runs_limit(name: str) -> bool:
    servers = current_scheduler().node_local.get(AWAKE, {}).get(key_of_limit(name).kind)
    return servers is not None and servers.has_workers
