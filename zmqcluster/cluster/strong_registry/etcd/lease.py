"""Lease of one node in etcd, with which its names are put, and their guard.

A request whose answer was lost may be performed much later, by a member that hung. It must not put a name that its
process has given back meanwhile. Each put of a name therefore compares the revision of a *guard*, a record of this
lease, and the guard is put again after a request was lost.
"""

import asyncio

from zmqcluster.network.etcd.transactions import EtcdRefusal, Step, is_unchanged, put
lazy from zmqcluster.network.etcd.client import EtcdClient


class EtcdLease:
    """The present lease.

    Args:
        guard_prefix: the prefix of the guards' keys.
        ttl_s: the minimum time from the last renewal until etcd deletes the names.
    """

    def __init__(self, client: EtcdClient, guard_prefix: str, ttl_s: int) -> None:
        self.id = 0  # 0: there is none
        self._client = client
        self._guard_prefix = guard_prefix
        self._ttl_s = ttl_s
        self._refusal: EtcdRefusal | None = None  # the error of the last renewal
        self._renewed = asyncio.Event()  # another one for each renewal
        self._guard: Step | None = None  # None: it is to be put
        self._lost_count = 0  # that of the client when the guard was put
        self._guard_lock = asyncio.Lock()

    @property
    def problem(self) -> str:
        """Why there is no lease, or no answer."""
        return str(self._refusal or self._client.problem)

    async def renew(self) -> bool:
        """Renew the lease, or get one if there is none; return False if it has ended.

        Raises EtcdRefusal and EtcdUnanswered.
        """
        try:
            if not self.id:
                self.id = await self._client.grant_lease(self._ttl_s)
            elif not await self._client.renew_lease(self.id):
                self.id, self._guard = 0, None
            self._refusal = None
            return bool(self.id)
        except EtcdRefusal as refusal:
            self._refusal = refusal
            raise
        finally:
            self._renewed.set()
            self._renewed = asyncio.Event()

    async def wait_for_renewal(self) -> None:
        """Wait for the next renewal, whether it succeeds or not."""
        await self._renewed.wait()

    async def wait_for_id(self) -> int:
        """Return the id of the lease as soon as there is one. Raises EtcdRefusal: there will be none."""
        while not self.id:
            if self._refusal is not None:
                raise EtcdRefusal(*self._refusal.args)
            await self.wait_for_renewal()
        return self.id

    async def guard(self) -> Step:
        """Return a comparison that fails if its transaction is performed after a later guard was put."""
        async with self._guard_lock:
            lost_count, key = self._client.lost_count, f"{self._guard_prefix}{self.id:x}"
            if self._guard is None or lost_count != self._lost_count:
                done = await self._client.transact([], [put(key, b"", self.id)], [])
                self._guard, self._lost_count = is_unchanged(key, done.revision), lost_count
            return self._guard

    def drop_guard(self, guard: Step) -> None:
        """Have another guard put, because ``guard`` failed: a lost put of its record was performed late."""
        if self._guard is guard:
            self._guard = None
