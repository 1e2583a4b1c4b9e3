"""``Kubernetes`` finds the pods that a real API server lists, and follows its changes. No container runs here."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.kubernetes.control_plane import (
    WITHIN_S,
    ControlPlane,
    eventually,
    missing_requirement,
    running_control_plane,
)
from tests.support.node_process import ROOT
from zmqcluster.network.discovery import kubernetes
from zmqcluster.network.discovery.kubernetes import Kubernetes

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(600)]

FOLDER = ROOT / "deploy/kubernetes"
SELECTORS = {"endpoints": "kubernetes.io/service-name=shop-nodes", "pods": "app.kubernetes.io/name=shop"}


class Shop:
    """A manifest in a namespace of its own, with the rights of ``api``. Its pods have addresses and are ready."""

    def __init__(self, plane: ControlPlane, kind: str) -> None:
        self.plane, self.namespace = plane, plane.enter_new_namespace()
        self.addresses: dict[str, str] = {}  # by pod
        plane.shell(f"kubectl apply -k {FOLDER / kind} && kubectl apply -f {FOLDER}/api/rights.yaml")
        self.account = plane.write_account(self.namespace, "shop", plane.folder / self.namespace)
        self.start_pods(3)
        self.await_right("endpointslices", self.namespace)

    def kubectl(self, line: str) -> str:
        return self.plane.shell(f"kubectl -n {self.namespace} {line}")

    def start_pods(self, count: int) -> None:
        def pending() -> list[Any]:
            return [pod for pod in self.plane.pods(self.namespace) if pod["status"]["phase"] == "Pending"]

        eventually(lambda: len(pending()) == count)
        for pod in pending():
            address = self.addresses[pod["metadata"]["name"]] = self.plane.new_address()
            self.plane.report_running(pod, address, is_ready=True)

    def allow_pods(self, namespace: str, verbs: str = "list,watch") -> None:
        """Let the account of ``namespace`` look at the pods of this one."""
        self.kubectl(f"create role pods-{namespace} --verb={verbs} --resource=pods")
        self.kubectl(f"create rolebinding pods-{namespace} --role=pods-{namespace} --serviceaccount={namespace}:shop")
        self.await_right("pods", namespace)

    def await_right(self, resource: str, namespace: str) -> None:
        question = f"auth can-i list {resource} --as=system:serviceaccount:{namespace}:shop || true"
        eventually(lambda: self.kubectl(question) == "yes\n")

    def run(self, test: Callable[[Kubernetes], Awaitable[object]], selector: str = "", **options: Any) -> None:
        """Run a test with a topology of these pods. By default it never polls, so only a watch tells it of changes."""
        selector = selector or SELECTORS[options.get("lookup", "endpoints")]
        options = {"server": self.plane.url, "service_account": self.account, "interval_s": 10 * WITHIN_S, **options}

        async def main() -> None:
            topology = Kubernetes(selector, "shop", **options)
            topology._random = Random(1)  # which its node would give it
            try:
                await test(topology)
            finally:
                await topology.withdraw()

        asyncio.run(main())


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    if reason := missing_requirement():
        pytest.skip(f"no control plane here: {reason}")
    with running_control_plane(tmp_path_factory.mktemp("plane")) as plane:
        yield plane


@pytest.fixture(autouse=True)
def endless_watches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else the list after the end of a watch would find what the watch has missed."""
    monkeypatch.setattr(kubernetes, "WATCH_S_MAX", 10 * WITHIN_S)


@pytest.fixture
def shop(plane: ControlPlane) -> Shop:
    return Shop(plane, "api")


@pytest.fixture(scope="module")
def stateful(plane: ControlPlane) -> Shop:
    """No test changes its pods."""
    shop = Shop(plane, "statefulset")
    shop.allow_pods(shop.namespace)
    return shop


async def expect(topology: Kubernetes, hosts: Iterable[str]) -> None:
    """Do what a node does, until exactly the nodes of these hosts are found."""
    expected, found = sorted(f"shop@{host}" for host in hosts), None
    with suppress(TimeoutError):
        async with asyncio.timeout(WITHIN_S):
            while (found := sorted(await topology.find())) != expected:
                await topology.wait()
    assert found == expected


async def expect_error(topology: Kubernetes, message: str) -> None:
    """Search until that fails."""
    with pytest.raises(OSError, match=message):
        async with asyncio.timeout(WITHIN_S):
            while True:
                await topology.find()
                await topology.wait()


@pytest.mark.parametrize("naming", ["ip", "dns", "hostname"])
@pytest.mark.parametrize("lookup", SELECTORS)
def test_pods_of_a_statefulset_then_names_of_each_kind(lookup: str, naming: str, stateful: Shop) -> None:
    pods, namespace = stateful.addresses, stateful.namespace
    hosts = {
        "ip": pods.values(),
        "dns": [f"{address.replace('.', '-')}.{namespace}.pod.k8s.test" for address in pods.values()],
        "hostname": [f"{pod}.shop-nodes.{namespace}.svc.k8s.test" for pod in pods],
    }
    expected = [f"{host}:7200" for host in hosts[naming]]
    options = {"lookup": lookup, "naming": naming, "port": 7200, "cluster_domain": "k8s.test."}
    stateful.run(lambda topology: expect(topology, expected), **options)


@pytest.mark.parametrize("lookup", SELECTORS)
def test_hostnames_of_a_deployment_then_refused(lookup: str, shop: Shop) -> None:
    shop.allow_pods(shop.namespace)
    message = r"pod shop-\S+ has no name in DNS.*naming='ip'"
    shop.run(lambda topology: expect_error(topology, message), lookup=lookup, naming="hostname")


@pytest.mark.parametrize(
    ("selector", "selects"),
    [("app.kubernetes.io/name in (shop, cart),!canary", True), ("app.kubernetes.io/name!=shop", False)],
)
def test_selector_of_kubectl_then_the_same_pods(selector: str, selects: bool, stateful: Shop) -> None:
    hosts = stateful.addresses.values() if selects else ()
    stateful.run(lambda topology: expect(topology, hosts), selector, lookup="pods")


def test_malformed_selector_then_the_reason_of_the_server(stateful: Shop) -> None:
    stateful.run(lambda topology: expect_error(topology, "found '='"), "a=b=c")


def test_pods_of_another_namespace_then_forbidden_until_it_grants_the_right(shop: Shop, stateful: Shop) -> None:
    options = {"lookup": "pods", "namespace": stateful.namespace}
    shop.run(lambda topology: expect_error(topology, "pods is forbidden"), **options)
    stateful.allow_pods(shop.namespace)
    shop.run(lambda topology: expect(topology, stateful.addresses.values()), **options)


@pytest.mark.parametrize(
    ("lookup", "verbs", "interval_s"),
    [("endpoints", "list", 10 * WITHIN_S), ("pods", "list,watch", 10 * WITHIN_S), ("pods", "list", 0.1)],
    ids=["endpoints", "pods", "pods without the right to watch"],
)
def test_pod_is_replaced_then_the_new_one_is_found_and_the_terminating_one_is_not(
    lookup: str, verbs: str, interval_s: float, shop: Shop
) -> None:
    shop.allow_pods(shop.namespace, verbs)

    async def test(topology: Kubernetes) -> None:
        await expect(topology, shop.addresses.values())
        await asyncio.to_thread(shop.kubectl, f"delete pod {shop.addresses.popitem()[0]} --wait=false")
        await asyncio.to_thread(shop.start_pods, 1)
        await expect(topology, shop.addresses.values())

    shop.run(test, lookup=lookup, interval_s=interval_s)


def test_service_is_deleted_then_nobody_is_found(shop: Shop) -> None:
    async def test(topology: Kubernetes) -> None:
        await expect(topology, shop.addresses.values())
        await asyncio.to_thread(shop.kubectl, "delete service shop-nodes")
        await expect(topology, [])

    shop.run(test)


def test_token_is_invalid_then_unauthorized_until_it_is_replaced(stateful: Shop, tmp_path: Path) -> None:
    (stateful.plane.write_account(stateful.namespace, "shop", tmp_path) / "token").write_text("expired")

    async def test(topology: Kubernetes) -> None:
        await expect_error(topology, "Unauthorized")
        stateful.plane.write_account(stateful.namespace, "shop", tmp_path)
        await expect(topology, stateful.addresses.values())

    stateful.run(test, service_account=tmp_path)


def test_more_pods_than_an_answer_holds_then_all_are_found(stateful: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubernetes, "PAGE_COUNT_MAX", 2)
    stateful.run(lambda topology: expect(topology, stateful.addresses.values()), lookup="pods")


def test_api_server_is_killed_then_an_error_and_after_its_restart_the_new_pods(shop: Shop) -> None:
    async def test(topology: Kubernetes) -> None:
        await expect(topology, shop.addresses.values())
        shop.plane.kill_api_server()
        try:
            await expect_error(topology, shop.plane.url)
        finally:
            await asyncio.to_thread(shop.plane.start_api_server)
        await asyncio.to_thread(shop.kubectl, "scale deployment shop --replicas=4")
        await asyncio.to_thread(shop.start_pods, 1)
        await expect(topology, shop.addresses.values())

    shop.run(test, interval_s=0.1)
