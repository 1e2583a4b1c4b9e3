"""Renewal thread for a lease in etcd, which keeps the lease while the event loop is blocked.

    loop ──── renewal at each interval, unless it is blocked ──> etcd
    thread ── renewal that replaces a missing one ─────────────> etcd ──> LeaseTable: a heartbeat is acknowledged

It runs Python code, so it needs the GIL. A computation in Python shares it; a function in C may keep it for too long.
"""

import asyncio
import logging
import threading
import time
from collections.abc import Callable

from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.etcd.transactions import EtcdRefusal, EtcdUnanswered
from zmqcluster.network.wire.frames import heartbeat_ack
from zmqcluster.support.system.threads import Thread
lazy from zmqcluster.network.etcd.client import EtcdClient

log = logging.getLogger("zmqcluster.cluster")

LATE_INTERVALS = 1.5  # renewal intervals after which the event loop counts as blocked


class EtcdRenewalThread:
    """The thread of one lease. It runs until ``stop``.

    Args:
        new_client: makes a client for one renewal, because those of the event loop are blocked with it.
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
        """The loop renews the lease by itself."""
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
        """Renew the lease. That counts from the last heartbeat before the request."""
        client, acks, heartbeat = self._new_client(), self._acks(), self._leases.heartbeat
        try:
            if (lease := self._lease_id()) and await client.renew_lease(lease):
                self._leases.note_ack(heartbeat_ack(acks, heartbeat))
        except (EtcdRefusal, EtcdUnanswered) as error:
            log.debug("a lease is not renewed while the event loop is blocked: %s", error)
        finally:
            await client.close()
