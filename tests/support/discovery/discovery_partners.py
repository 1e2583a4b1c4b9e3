"""What tells the nodes of a topology of each other: a real server, a file or a directory. It can change, and fail.

with dns("DNS", "shop.test", "shop")(folder) as partner:  partner.topology   partner.fail()   partner.restore()
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.discovery.etcd_cluster import needs_etcd, running_etcd
from tests.support.discovery.kubernetes_api import SELECTOR, KubernetesApi, needs_openssl
from tests.support.discovery.name_server import NameServer, needs_dnsmasq
from tests.support.forked_program import preload
from tests.support.node_process import free_port

preload("zmqcluster.network.discovery.dns_lookup", "zmqcluster.network.etcd.client")
preload("httpcore2", "httpx2", "lightkube.resources.core_v1")

OPTIONS = "interval_s=0.1, prune_after=2"


@dataclass(frozen=True, slots=True)
class Partner:
    """A partner that knows the first two of three nodes.

    Attributes:
        topology: of the nodes, as an expression.
        fail: it answers no longer, or with nothing.
        restore: it answers again, and now knows all three nodes.
        announces: whether the third node must use the topology to be found.
        problem: what the nodes log while it fails.
    """

    names: Sequence[str]
    topology: str
    fail: Callable[[], object] = lambda: None
    restore: Callable[[], object] = lambda: None
    announces: bool = False
    problem: str = "failed to discover nodes"


PartnerFactory = Callable[[Path], AbstractContextManager[Partner]]


def names_at(port: int) -> tuple[list[str], list[str]]:
    """Return three addresses of this host, and the names of nodes there."""
    hosts = [f"127.0.0.{number}" for number in (2, 3, 4)]
    return hosts, [f"shop@{host}:{port}" for host in hosts]


@contextmanager
def static(folder: Path) -> Iterator[Partner]:
    names = names_at(free_port())[1]
    yield Partner(names, f"Static({names}, {OPTIONS})", problem="")


@contextmanager
def hosts_file(folder: Path) -> Iterator[Partner]:
    names, path = names_at(free_port())[1], folder / "nodes.txt"
    path.write_text("\n".join(names[:2]))
    restore = lambda: path.write_text("\n".join(names))  # noqa: E731
    yield Partner(names, f"HostsFile({str(path)!r}, {OPTIONS})", path.unlink, restore)


@contextmanager
def local(folder: Path) -> Iterator[Partner]:
    names = names_at(free_port())[1]
    fail = lambda: shutil.rmtree(folder / "nodes")  # noqa: E731
    yield Partner(names, f"Local({OPTIONS})", fail, announces=True, problem="")


def dns(topology: str, *arguments: str) -> PartnerFactory:
    """A, or AAAA, records of the first argument."""
    return lambda folder: name_server(folder, topology, arguments, arguments[0], has_targets=False)


def dns_srv(topology: str, *arguments: str) -> PartnerFactory:
    """SRV records of the first argument, or of the service that the arguments name."""
    query = arguments[0] if len(arguments) == 2 else f"{arguments[0]}.{arguments[1]}.svc.cluster.local"
    return lambda folder: name_server(folder, topology, arguments, query, has_targets=True)


@contextmanager
def name_server(
    folder: Path, topology: str, arguments: Sequence[str], query: str, *, has_targets: bool
) -> Iterator[Partner]:
    port = free_port()
    hosts, names = names_at(port)
    some, all_ = (({}, {query: known}) if has_targets else ({query: known}, {}) for known in (hosts[:2], hosts))
    with NameServer(folder, *some) as server:
        resolver = f"import_module('tests.support.discovery.name_server').resolver_at({server.port})"
        options = f"*{arguments}, port={port}, resolver={resolver}, {OPTIONS}"
        yield Partner(
            names, f"{topology}({options})", lambda: server.set_records({}), lambda: server.set_records(*all_)
        )


@contextmanager
def kubernetes(folder: Path) -> Iterator[Partner]:
    port = free_port()
    hosts, names = names_at(port)

    def restore() -> None:
        api.set_pods(*hosts)
        api.fail(None)

    with KubernetesApi(folder) as api:
        api.set_pods(*hosts[:2])
        server = f"server={api.url!r}, service_account={str(api.account)!r}"
        topology = f"Kubernetes({SELECTOR!r}, 'shop', lookup='pods', port={port}, {server}, {OPTIONS})"
        yield Partner(names, topology, lambda: api.fail(500), restore)


@contextmanager
def etcd(folder: Path) -> Iterator[Partner]:
    names = names_at(free_port())[1]
    with running_etcd(folder, count=1) as servers:
        topology = f"EtcdDiscovery(Etcd({servers.endpoints}), {OPTIONS})"
        yield Partner(names, topology, servers.members[0].kill, servers.start, announces=True)


PARTNERS = [
    pytest.param(static, id="Static"),
    pytest.param(hosts_file, id="HostsFile"),
    pytest.param(local, id="Local"),
    pytest.param(dns("DNS", "shop.test", "shop"), id="DNS", marks=needs_dnsmasq),
    pytest.param(dns("KubernetesDNS", "shop-nodes.test", "shop"), id="KubernetesDNS", marks=needs_dnsmasq),
    pytest.param(dns_srv("DNSSRV", "shop.test", "shop"), id="DNSSRV", marks=needs_dnsmasq),
    pytest.param(dns_srv("KubernetesDNSSRV", "nodes", "prod", "shop"), id="KubernetesDNSSRV", marks=needs_dnsmasq),
    pytest.param(kubernetes, id="Kubernetes", marks=needs_openssl),
    pytest.param(etcd, id="EtcdDiscovery", marks=needs_etcd),
]
