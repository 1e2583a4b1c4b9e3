"""Topologies that look up a name in DNS. They need the extra ``zmqcluster[dns]``.

    DNS("shop.internal", "shop")       A and AAAA records of shop.internal ──> shop@10.0.0.5, shop@[fd00::5], ...
    DNSSRV("shop.internal", "shop")    its SRV records ──────────────────────> shop@db1.internal, shop@db2.internal, ...

A name server that fails, or has no record, closes no connection. Source: libcluster's DNSPoll and Kubernetes.DNS
strategies, which disconnect all nodes then.
"""

from __future__ import annotations  # so that ``inspect.signature`` works without the extra

import os
from collections.abc import Collection, Mapping
from inspect import iscoroutinefunction
from typing import Unpack

lazy from dns.asyncresolver import Resolver

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Discovery, DiscoveryOptions, Host
from zmqcluster.network.transport.addresses import without_second_names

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
        try:  # now, so that the event loop does not wait for the import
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
    """Discovers nodes from the A and AAAA records of a DNS name. The nodes have names such as ``shop@10.0.0.5`` or
    ``shop@[fd00::5]``.

    On dual-stack hosts, name all nodes after their IPv4 addresses, or all after their IPv6 addresses.

    Args:
        query: The DNS name. Unless it ends with a dot, the search list in /etc/resolv.conf completes it.
        node_basename: The part of the nodes' names before the ``@``.
        port: The port in the nodes' names. The default, None, is for names without a port.
        resolver: A ``dns.asyncresolver.Resolver``, in order to use other name servers than those of this host.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.

    Source: libcluster's DNSPoll strategy.
    """

    record_types = ("A", "AAAA")

    def _names(self, found: Mapping[str, str]) -> Collection[str]:
        return without_second_names(found, self._own_name)


class DNSSRV(_Records):
    """Discovers nodes from the SRV records of a DNS name. The nodes are named after the records' targets, as in
    ``shop@db1.internal``.

    Args:
        query: The DNS name. Unless it ends with a dot, the search list in /etc/resolv.conf completes it.
        node_basename: The part of the nodes' names before the ``@``.
        port: The port in the nodes' names. The default, None, is for names without a port.
        resolver: A ``dns.asyncresolver.Resolver``, in order to use other name servers than those of this host.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.
    """

    record_types = ("SRV",)


class KubernetesDNS(DNS):
    """Discovers the pods behind a headless Kubernetes service through DNS. The nodes have names such as
    ``shop@10.1.2.3``.

    Args:
        service: The service's name as the pods resolve it, such as ``shop-nodes``, or ``shop-nodes.prod`` from another
            namespace.
        application_name: The part of the nodes' names before the ``@``.
        port: The port in the nodes' names. The default, None, is for names without a port.
        resolver: A ``dns.asyncresolver.Resolver``, in order to use other name servers than those of this host.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.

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
    """Discovers the pods of a Kubernetes StatefulSet through SRV records. The nodes have names such as
    ``shop@shop-0.shop-nodes.prod.svc.cluster.local``.

    Args:
        service: The name of the StatefulSet's headless service.
        namespace: The namespace of the service.
        application_name: The part of the nodes' names before the ``@``.
        cluster_domain: The DNS domain of the Kubernetes cluster. Defaults to the environment variable
            ``CLUSTER_DOMAIN``, or else ``cluster.local``.
        port: The port in the nodes' names. The default, None, is for names without a port.
        resolver: A ``dns.asyncresolver.Resolver``, in order to use other name servers than those of this host.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.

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
