"""Revocation of the permits of a worker that cannot start, and so cannot release them.

The limit rewrites the worker's stored state with a compare-and-swap. An instance that has loaded it before is stale,
and a later one has no such tickets, so a grant that is still in flight begins nothing. The jobs that were waiting
become due, and ask again when the scan for due workers succeeds in starting theirs.
"""

from __future__ import annotations

from enum import IntEnum
from functools import partial
from uuid import uuid4

from zmqcluster.core import current_scheduler
from zmqcluster.otp.durable.cleanup.stored_state import StoredState, edit_stored
from zmqcluster.otp.durable.jobs.node_jobs import NODE_JOBS
from zmqcluster.otp.durable.jobs.permits.limit_use import ANSWER_S
from zmqcluster.otp.durable.jobs.record import JOBS, Job, records_in
from zmqcluster.otp.durable.peer_requests import answers_of_all
from zmqcluster.otp.durable.state_format import TIMEOUTS
from zmqcluster.otp.durable.state_writer import AWAKE, current_writer
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.store import Key, Saved

__all__ = ["Presence", "presence_of", "revoke_permits"]


class Presence(IntEnum):
    """An ACTIVE worker has an instance, or an attempt that has outlived one."""

    NOT_HOSTED, ASLEEP, ACTIVE = range(3)


async def revoke_permits(worker: Key, saved: Saved) -> bool:
    """Return False if a try may still run, or if the state has changed since ``saved``. Raises ClusterError."""
    assert saved.state is not None
    may_run = any(each.status == "running" for each in records_in(saved.state).values())
    if may_run and await presence_of([worker]) == [Presence.ACTIVE]:
        return False
    writer = current_writer()
    edit = partial(_remove_permits, now_ms=writer.clock.unix_ms())
    return await edit_stored(writer, worker, saved, edit, editor=f"revoke {uuid4()}")


def _remove_permits(state: StoredState, now_ms: int) -> None:
    """Remove the permits of all jobs, and make the jobs that wait for one due."""
    entries = state.decode(JOBS, TIMEOUTS)
    for job in Job.all(entries):
        if job.revoke_permits(now_ms):
            entries.setdefault(TIMEOUTS, {})[JOBS] = now_ms, None


async def presence_of(workers: list[Key]) -> list[Presence]:
    """Ask all members. Raises ClusterError if one does not answer."""
    keys = [(each.kind, each.name) for each in workers]
    answers = await answers_of_all(local_presence, keys, timeout_s=ANSWER_S)
    return [Presence(max(each)) for each in zip(local_presence(keys), *answers.values(), strict=True)]


@remote(name="zmqcluster.workers:presence")
def local_presence(keys: list[tuple[str, str]]) -> list[int]:
    node_local = current_scheduler().node_local
    attempted = set() if (jobs := node_local.get(NODE_JOBS)) is None else jobs.servers()

    def presence(key: Key) -> Presence:
        servers = node_local.get(AWAKE, {}).get(key.kind)
        if key in attempted or (servers is not None and servers.find(key.name) is not None):
            return Presence.ACTIVE
        return Presence.ASLEEP if servers is not None and servers.has_workers else Presence.NOT_HOSTED

    return [int(presence(Key(*each))) for each in keys]
