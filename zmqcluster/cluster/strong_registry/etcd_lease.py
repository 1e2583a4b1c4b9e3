"""The lease of one node in etcd, which ties the node's strong names to its life.

An etcd *lease* is a timer that its owner keeps renewing. A node writes each of its names as a key that is attached to
the lease. When the node stops renewing, etcd deletes those keys, and other nodes can take the names.

A request whose answer was lost may still be performed much later, by an etcd member that hung. Such a request must not
write a name that its process has released meanwhile. So the node keeps one more key, the *guard*:

    write the guard ──> revision 7 ──> "write the name if the guard still has revision 7" ──> the answer is lost
    write the guard ──> revision 9 ──> the lost request fails its comparison, whenever etcd performs it
"""

import asyncio
import logging
import threading
import time
from collections.abc import Callable

from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.etcd.transactions import EtcdRefusal, EtcdUnanswered, Step, is_unchanged, put
from zmqcluster.network.wire.frames import heartbeat_ack
from zmqcluster.support.system.threads import Thread
lazy from zmqcluster.network.etcd.client import EtcdClient

log = logging.getLogger("zmqcluster.cluster")

LATE_INTERVALS = 1.5  # renewal intervals after which the event loop counts as blocked


class EtcdLease:
    """The lease of this node in one registry, and its guard. After a lease has ended, ``renew`` gets a new one.

    Args:
        client: the connection to etcd.
        guard_prefix: the prefix of the guards' keys.
        ttl_s: the minimum time from the last renewal until etcd deletes the names.
    """

    def __init__(self, client: EtcdClient, guard_prefix: str, ttl_s: int) -> None:
        self.id = 0  # the id that etcd gave the lease; 0: there is no lease
        self._client = client
        self._guard_prefix = guard_prefix
        self._ttl_s = ttl_s
        self._refusal: EtcdRefusal | None = None  # the error of the last renewal
        self._renewed = asyncio.Event()  # set at the end of a renewal, and then replaced for the next
        self._guard: Step | None = None  # the comparison; None: the guard has yet to be written
        self._lost_count = 0  # how many answers the client had lost when the guard was written
        self._guard_lock = asyncio.Lock()

    @property
    def problem(self) -> str:
        """Why etcd has refused the last renewal, or why it does not answer."""
        return str(self._refusal or self._client.problem)

    async def renew(self) -> bool:
        """Renew the lease, or get one if there is none. Return False if etcd says that the lease has expired.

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
        """Return the id of the lease as soon as there is one. Raises EtcdRefusal if etcd refuses to grant one."""
        while not self.id:
            if self._refusal is not None:
                raise EtcdRefusal(*self._refusal.args)
            await self.wait_for_renewal()
        return self.id

    async def guard(self) -> Step:
        """Return the comparison that a transaction must include. It fails once the guard has been written again.

        If an answer was lost since the guard was last written, this writes it first, which voids the lost request.
        """
        async with self._guard_lock:
            lost_count, key = self._client.lost_count, f"{self._guard_prefix}{self.id:x}"
            if self._guard is None or lost_count != self._lost_count:
                done = await self._client.transact([], [put(key, b"", self.id)], [])
                self._guard, self._lost_count = is_unchanged(key, done.revision), lost_count
            return self._guard

    def drop_guard(self, guard: Step) -> None:
        """Have the guard written again. The comparison ``guard`` has failed: etcd performed a lost write of it late."""
        if self._guard is guard:
            self._guard = None


class EtcdRenewalThread:
    """Keeps one lease while the event loop is blocked. The thread runs until ``stop``.

        loop ──── renewal at each interval, unless it is blocked ──> etcd
        thread ── renewal that replaces a missing one ─────────────> etcd ──> LeaseTable: a heartbeat is acknowledged

    The thread runs Python code, so it needs the GIL. A computation in Python shares it; a function in C may keep
    the GIL for too long.

    Args:
        new_client: makes a client for one renewal, because the loop's client is blocked.
        lease_id: returns the id of the present lease; 0: there is none.
        leases: the node's lease table, which limits how long the loop may be blocked.
        acks: returns what the acks of the present lease begin with.
    """

    def __init__(
        self,
        new_client: Callable[[], EtcdClient],
        lease_id: Callable[[], int],
        leases: LeaseTable,
        acks: Callable[[], bytes],
        renew_ms: int,
    ) -> None:
        self._new_client = new_client
        self._lease_id = lease_id
        self._leases = leases
        self._acks = acks
        self._renew_s = renew_ms / 1000
        self._turned_s = time.monotonic()
        self._stopping = threading.Event()
        Thread(target=self._run, name="zmqcluster-etcd", daemon=True).start()

    def turned(self) -> None:
        """Note that the event loop runs, and so renews the lease by itself."""
        self._turned_s = time.monotonic()

    def stop(self) -> None:
        """Let the thread end. Idempotent."""
        self._stopping.set()

    def _run(self) -> None:
        while not self._stopping.wait(self._renew_s):
            blocked_s = time.monotonic() - self._turned_s
            if LATE_INTERVALS * self._renew_s < blocked_s < self._leases.blocked_ms_max / 1000:
                asyncio.run(self._renew())

    async def _renew(self) -> None:
        """Renew the lease. The renewal counts from the last heartbeat before the request."""
        client, acks, heartbeat = self._new_client(), self._acks(), self._leases.heartbeat
        try:
            if (lease := self._lease_id()) and await client.renew_lease(lease):
                self._leases.note_ack(heartbeat_ack(acks, heartbeat))
        except (EtcdRefusal, EtcdUnanswered) as error:
            log.debug("a lease is not renewed while the event loop is blocked: %s", error)
        finally:
            await client.close()
