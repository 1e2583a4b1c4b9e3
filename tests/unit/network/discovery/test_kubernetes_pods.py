"""Which pods of an endpoint slice count, and which have a name in DNS."""

from typing import Any

import pytest
from lightkube.resources.core_v1 import Pod
from lightkube.resources.discovery_v1 import EndpointSlice

from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.kubernetes import HOSTS, LOOKUPS

METADATA = {"name": "shop-x7", "namespace": "prod", "labels": {"kubernetes.io/service-name": "nodes"}}


def hosts(lookup: str, naming: str, found: Any) -> list[str]:
    return [HOSTS[naming](pod, "k8s.test") for pod in LOOKUPS[lookup][2](found)]


def endpoint_slice(address: str = "10.0.0.1", **fields: Any) -> Any:
    endpoint = {"addresses": [address], "targetRef": {"name": "shop-x7"}, **fields}
    return EndpointSlice.from_dict({"metadata": METADATA, "addressType": "IPv4", "endpoints": [endpoint]})


def pod(phase: str = "Running", **spec: str) -> Any:
    status = {"phase": phase, "podIP": "10.0.0.1"}
    return Pod.from_dict({"metadata": METADATA, "spec": {"containers": [], **spec}, "status": status})


@pytest.mark.parametrize(
    ("naming", "host"),
    [("ip", "[fd00::7]"), ("dns", "fd00--7.prod.pod.k8s.test"), ("hostname", "shop-0.nodes.prod.svc.k8s.test")],
)
def test_each_naming_then_its_host(naming: str, host: str) -> None:
    assert hosts("endpoints", naming, endpoint_slice("fd00::7", hostname="shop-0")) == [host]


@pytest.mark.parametrize(
    ("lookup", "found"),
    [
        ("endpoints", endpoint_slice(conditions={"ready": False})),
        ("endpoints", endpoint_slice(conditions={"ready": True, "terminating": True})),
        ("pods", pod("Failed")),
    ],
)
def test_pod_that_is_not_ready_or_ends_is_left_out(lookup: str, found: Any) -> None:
    assert hosts(lookup, "ip", found) == []


@pytest.mark.parametrize(
    ("lookup", "found"), [("endpoints", endpoint_slice()), ("pods", pod()), ("pods", pod(subdomain="nodes"))]
)
def test_pod_of_a_deployment_then_no_hostname_is_invented(lookup: str, found: Any) -> None:
    with pytest.raises(ConfigError, match=r"pod shop-x7 has no name in DNS.*naming='ip'"):
        hosts(lookup, "hostname", found)
