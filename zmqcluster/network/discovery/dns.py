"""Topologies that look up a name in DNS. They need the extra ``zmqcluster[dns]``.

    DNS("shop.internal", "shop")       A and AAAA records of shop.internal ──> shop@10.0.0.5, shop@[fd00::5], ...
    DNSSRV("shop.internal", "shop")    its SRV records ──────────────────────> shop@db1.internal, shop@db2.internal, ...

A name server that fails, or has no record, closes no connection. Source: libcluster's DNSPoll and Kubernetes.DNS
strategies, which disconnect all nodes then.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Unpack

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.address import Host
from zmqcluster.network.discovery.discovery import Discovery, DiscoveryOptions
from zmqcluster.network.discovery.host_addresses import without_second_names

if TYPE_CHECKING:
    from dns.asyncresolver import Resolver

__all__ = ["DNS", "DNSSRV", "KubernetesDNS", "KubernetesDNSSRV", "domain_of_cluster"]

CLUSTER_DOMAIN = "CLUSTER_DOMAIN"  # the environment variable


class _Records(Discovery):
    """Finds the nodes on the hosts in the DNS records of a name."""

    record_types: tuple[str, ...]
    _own_name = ""

    def __init__(
        self,
        query: str,
        node_basename: str,
        *,
        port: int | None = None,
        resolver: Resolver | None = None,
        **options: Unpack[DiscoveryOptions],
    ) -> None:
        super().__init__(**options)
        if not query or not isinstance(query, str):
            raise ConfigError(f"{type(self).__name__} looks up a name in DNS, not {query!r}")
        if resolver is not None and not iscoroutinefunction(getattr(resolver, "resolve", None)):
            raise ConfigError(f"resolver is a dns.asyncresolver.Resolver, not {resolver!r}")
        self.query, self._resolver = query, resolver
        self._basename, self._port = node_basename, "" if port is None else f":{port}"
        self._node_name("localhost")  # raises here, not in ``find``
        try:
            from zmqcluster.network.discovery.dns_lookup import look_up
        except ImportError as error:
            raise ConfigError(f"{type(self).__name__} needs dnspython: pip install 'zmqcluster[dns]'") from error
        self._look_up = look_up

    async def announce(self, host: Host) -> None:
        self._own_name = host.name

    async def find(self) -> Collection[str]:
        """Raises OSError if no name server has answered with a record."""
        hosts = await self._look_up(self._resolver, self.query, self.record_types)
        return self._names({self._node_name(host): host.strip("[]") for host in hosts})

    def _names(self, found: Mapping[str, str]) -> Collection[str]:
        """Return the names of the nodes that were found, each with its host."""
        return found.keys()

    def _node_name(self, host: str) -> str:
        return NodeName.parse(f"{self._basename}@{host}{self._port}")


class DNS(_Records):
    """Connects to the nodes at the addresses of a name in DNS: ``shop@10.0.0.5``, ``shop@[fd00::5]``.

    On dual-stack hosts name all nodes after their IPv4, or all after their IPv6 addresses.

    Args:
        query: the name; the search list of /etc/resolv.conf completes it, unless it ends with a dot.
        node_basename: the part of the node names before the ``@``.
        port: the port in the node names; None if they have none.
        resolver: a ``dns.asyncresolver.Resolver``, with other name servers than those of this host.
    Source: libcluster's DNSPoll strategy.
    """

    record_types = ("A", "AAAA")

    def _names(self, found: Mapping[str, str]) -> Collection[str]:
        return without_second_names(found, self._own_name)


class DNSSRV(_Records):
    """Connects to the nodes at the targets of a name's SRV records, ``shop@db1.internal``. Takes what DNS takes."""

    record_types = ("SRV",)


class KubernetesDNS(DNS):
    """Connects to the pods behind a headless service: ``shop@10.1.2.3``.

    Args:
        service: its name, as the pods resolve it: ``shop-nodes``, or ``shop-nodes.prod`` from another namespace.
        application_name: the part of the node names before the ``@``.
    Source: libcluster's Kubernetes.DNS strategy.
    """

    def __init__(
        self,
        service: str,
        application_name: str,
        *,
        port: int | None = None,
        resolver: Resolver | None = None,
        **options: Unpack[DiscoveryOptions],
    ) -> None:
        super().__init__(service, application_name, port=port, resolver=resolver, **options)


class KubernetesDNSSRV(DNSSRV):
    """Connects to the pods of a StatefulSet by their names: ``shop@shop-0.shop-nodes.prod.svc.cluster.local``.

    Args:
        service: the headless service of the StatefulSet.
        namespace: the namespace of the service.
        application_name: the part of the node names before the ``@``.
        cluster_domain: by default the variable CLUSTER_DOMAIN, else ``cluster.local``.
    Source: libcluster's Kubernetes.DNSSRV strategy.
    """

    def __init__(
        self,
        service: str,
        namespace: str,
        application_name: str,
        *,
        cluster_domain: str | None = None,
        port: int | None = None,
        resolver: Resolver | None = None,
        **options: Unpack[DiscoveryOptions],
    ) -> None:
        query = f"{service}.{namespace}.svc.{domain_of_cluster(cluster_domain)}."
        super().__init__(query, application_name, port=port, resolver=resolver, **options)


def domain_of_cluster(cluster_domain: str | None = None) -> str:
    """Return the domain of the names in a Kubernetes cluster, by default what CLUSTER_DOMAIN says."""
    return (cluster_domain or os.environ.get(CLUSTER_DOMAIN) or "cluster.local").strip(".")
