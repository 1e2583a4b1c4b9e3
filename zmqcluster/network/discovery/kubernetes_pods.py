"""Pods in the objects of the Kubernetes API, and the hosts that node names have for them.

    EndpointSlice or Pod ──LOOKUPS──> PodAddress ──HOSTS──> 10.1.2.3  or  shop-0.shop-nodes.prod.svc.cluster.local

Terminating pods are left out, because they would be connected to again while they leave.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from zmqcluster.errors import ConfigError


@dataclass(frozen=True, slots=True)
class PodAddress:
    """Where a pod can be reached. ``hostname`` and ``service`` are the parts of its name in DNS, if it has one."""

    address: str
    namespace: str
    name: str
    hostname: str | None
    service: str | None


def _pods_of_slice(found: Any) -> Iterator[PodAddress]:
    """Yield the pods of an EndpointSlice. With publishNotReadyAddresses a terminating pod is ready, too."""
    service = (found.metadata.labels or {}).get("kubernetes.io/service-name")
    for endpoint in found.endpoints or ():
        conditions, pod = endpoint.conditions, endpoint.targetRef
        if conditions is None or (conditions.ready is not False and not conditions.terminating):
            address = endpoint.addresses[0]
            name = pod.name if pod else address
            yield PodAddress(address, found.metadata.namespace, name, endpoint.hostname, service)


def _pod(found: Any) -> Iterator[PodAddress]:
    """Yield the pod, unless it ends, has ended, or has no address yet."""
    status, spec = found.status, found.spec
    is_over = found.metadata.deletionTimestamp or status.phase in ("Succeeded", "Failed")
    if status.podIP and not is_over:
        yield PodAddress(status.podIP, found.metadata.namespace, found.metadata.name, spec.hostname, spec.subdomain)


def _ip(pod: PodAddress, domain: str) -> str:
    return f"[{pod.address}]" if ip_address(pod.address).version == 6 else pod.address


def _dns(pod: PodAddress, domain: str) -> str:
    return f"{pod.address.replace('.', '-').replace(':', '-')}.{pod.namespace}.pod.{domain}"


def _hostname(pod: PodAddress, domain: str) -> str:
    if not pod.hostname or not pod.service:
        raise ConfigError(
            f"pod {pod.name} has no name in DNS: naming='hostname' needs a hostname and the service as subdomain in its"
            " spec, as a StatefulSet sets them; for a Deployment use naming='ip'"
        )
    return f"{pod.hostname}.{pod.service}.{pod.namespace}.svc.{domain}"


HOSTS: dict[str, Callable[[PodAddress, str], str]] = {"ip": _ip, "dns": _dns, "hostname": _hostname}
LOOKUPS: dict[str, tuple[str, str, Callable[[Any], Iterator[PodAddress]]]] = {
    "endpoints": ("lightkube.resources.discovery_v1", "EndpointSlice", _pods_of_slice),
    "pods": ("lightkube.resources.core_v1", "Pod", _pod),
}
