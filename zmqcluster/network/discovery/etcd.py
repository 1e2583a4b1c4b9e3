"""``EtcdDiscovery``: a topology whose nodes write their addresses to an etcd.

    <prefix>nodes/shop@10.0.0.5 = {"incarnation": ..., "endpoints": [...]}     with a lease that the node renews

A killed node is therefore no longer found after LEASE_S. A node puts its entry whenever etcd lacks it or its lease.
It needs the extra ``zmqcluster[etcd]``.
"""

import contextlib
import json
from collections.abc import Collection, Sequence
from typing import Unpack

from zmqcluster.errors import ClusterError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Address, Discovery, DiscoveryOptions, Host
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.network.etcd.transactions import put, read_all
lazy from zmqcluster.network.etcd.client import EtcdClient  # needs an extra, which ``Etcd`` has loaded

LEASE_S = 10
ANSWER_S = 2.0


class EtcdDiscovery(Discovery):
    """Discovers the nodes that use the same etcd cluster and prefix. While etcd is unreachable, existing connections
    remain.

    Args:
        etcd: An ``Etcd``, or just its endpoints, such as ``["http://10.0.0.1:2379"]``.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.
    """

    interval_s = 2.0

    def __init__(self, etcd: Etcd | str | Sequence[str], **options: Unpack[DiscoveryOptions]) -> None:
        super().__init__(**options)
        self._etcd = etcd = etcd if isinstance(etcd, Etcd) else Etcd(etcd)
        self._prefix = f"{etcd.prefix}nodes/"
        self._client: EtcdClient | None = None
        self._key, self._entry, self._lease = "", b"", 0

    async def announce(self, host: Host) -> None:
        """The first ``find`` writes the entry, so an unreachable etcd does not fail the start of the node."""
        self._client = EtcdClient(self._etcd, answer_s=ANSWER_S)
        self._key = f"{self._prefix}{host.name}"
        self._entry = json.dumps({"incarnation": host.incarnation, "endpoints": host.endpoints}).encode()

    async def withdraw(self) -> None:
        client, self._client = self._client, None
        if client is None:
            return
        try:
            if self._lease:
                with contextlib.suppress(ClusterError):  # then the lease expires
                    await client.revoke_lease(self._lease)
        finally:
            await client.close()

    async def find(self) -> Collection[Address]:
        """Raises EtcdUnanswered, EtcdRefusal."""
        assert self._client is not None
        if not self._lease or not await self._client.renew_lease(self._lease):
            self._lease = await self._client.grant_lease(LEASE_S)
        everyone = read_all(self._prefix)
        done = await self._client.transact([], [everyone], [])
        if not any(record.key == self._key and record.lease == self._lease for record in done.records):
            done = await self._client.transact([], [put(self._key, self._entry, self._lease), everyone], [])
        return [self._address(record.key, record.value) for record in done.records]

    def _address(self, key: str, value: bytes) -> Address:
        """Raises ValueError, KeyError or ConfigError if another program has written the record."""
        entry = json.loads(value)
        endpoints = tuple(map(str, entry["endpoints"]))
        return Address(NodeName.parse(key.removeprefix(self._prefix)), endpoints, int(entry["incarnation"]))
