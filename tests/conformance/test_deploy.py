"""The manifests in deploy/ are valid, their settings are those of a node, and durable servers can save their state."""

import asyncio
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml
from dns.asyncresolver import Resolver

from tests.support.discovery.name_server import NameServer, needs_dnsmasq
from zmqcluster.network.discovery import dns_lookup
from zmqcluster.network.discovery.kubernetes import Kubernetes
from zmqcluster.program.load import parse_path
from zmqcluster.program.settings import find_settings
from zmqcluster.runtime.lifecycle.shutdown import SHUTDOWN_S

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "deploy/kubernetes"
VERSION = "1.31"
POD = {"POD_NAME": "shop-0", "NAMESPACE": "prod", "POD_IP": "10.1.2.3"}

needs_kubectl = pytest.mark.skipif(shutil.which("kubectl") is None, reason="no kubectl is installed")


def built(kind: str) -> list[dict[str, Any]]:
    command = ["kubectl", "kustomize", str(FOLDER / kind)]
    return list(yaml.safe_load_all(subprocess.run(command, capture_output=True, check=True, text=True).stdout))


def settings_of(container: dict[str, Any]) -> dict[str, Any]:
    environment = {
        variable["name"]: re.sub(r"\$\((\w+)\)", lambda found: POD[found[1]], variable["value"])
        for variable in container["env"]
        if "value" in variable
    }
    return {name: setting.value for name, setting in find_settings(environment).items()}


def container_of(kind: str) -> dict[str, Any]:
    manifest = yaml.safe_load((FOLDER / kind / f"{kind}.yaml").read_text())
    (container,) = manifest["spec"]["template"]["spec"]["containers"]
    return container


@needs_kubectl
@pytest.mark.parametrize("kind", ["statefulset", "deployment", "api"])
def test_manifests_then_valid_and_with_settings_that_a_node_understands(kind: str) -> None:
    manifests = built(kind)
    for manifest in manifests:
        kubernetes_validate.validate(manifest, VERSION, strict=True)
    (pods,) = (each["spec"]["template"]["spec"] for each in manifests if "template" in each.get("spec", ()))
    (container,) = pods["containers"]
    settings = settings_of(container)
    (topology,) = settings["topologies"]
    expected = {
        "statefulset": ("shop@shop-0.shop-nodes.prod.svc.cluster.local", "shop-nodes.prod.svc.cluster.local."),
        "deployment": ("shop@10.1.2.3", "shop-nodes"),
        "api": ("shop@10.1.2.3", "kubernetes.io/service-name=shop-nodes"),
    }
    query = topology.selector if isinstance(topology, Kubernetes) else topology.query
    assert (settings["name"], query) == expected[kind]
    (store,) = (variable for variable in container["env"] if variable["name"] == "ZMQCLUSTER_STORE")
    assert store["valueFrom"]["secretKeyRef"] == {"name": "shop-store", "key": "url", "optional": True}
    pause_s = int(container["lifecycle"]["preStop"]["exec"]["command"][1])
    assert pods["terminationGracePeriodSeconds"] > pause_s + SHUTDOWN_S
    assert settings["health"] == f"[::]:{container['ports'][1]['containerPort']}"


@needs_dnsmasq
@pytest.mark.parametrize("kind", ["statefulset", "deployment"])
def test_pod_with_the_resolv_conf_of_a_kubelet_finds_the_name_that_it_has(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """tests/kubernetes runs the pods themselves, but CI does not."""
    service, path = "shop-nodes.prod.svc.cluster.local", tmp_path / "resolv.conf"
    search = "prod.svc.cluster.local svc.cluster.local cluster.local"
    path.write_text(f"search {search}\nnameserver 127.0.0.1\noptions ndots:5\n")
    settings, resolver = settings_of(container_of(kind)), Resolver(str(path))
    monkeypatch.setattr(dns_lookup, "Resolver", lambda: resolver)
    with NameServer(tmp_path, {service: [POD["POD_IP"]]}, {service: [f"shop-0.{service}"]}) as server:
        resolver.port = server.port
        assert list(asyncio.run(settings["topologies"][0].find())) == [settings["name"]]


@pytest.mark.parametrize("kind", ["statefulset", "deployment"])
def test_pods_run_the_image_and_the_program_that_the_guide_builds(kind: str) -> None:
    """An image without a tag, or with ``latest``, would be pulled from a registry."""
    container, guide = container_of(kind), (ROOT / "docs/operation/deploy-kubernetes.md").read_text(encoding="utf-8")
    assert container["image"].partition(":")[2] not in ("", "latest")
    assert f"docker build -t {container['image']} deploy/kubernetes/shop\n" in guide
    module, name = parse_path(container["args"][-1])
    assert f"\nclass {name}(" in (FOLDER / "shop" / f"{module}.py").read_text()


def test_image_has_what_the_manifests_need() -> None:
    """Pods share no file, so their store is PostgreSQL or ``copies``; and their health port is scraped."""
    (extras,) = re.findall(r"pip install .*\.\[(.+)\]", (ROOT / "Dockerfile").read_text(encoding="utf-8"))
    assert {"dns", "kubernetes", "postgres", "prometheus"} <= set(extras.split(","))


def test_service_may_write_to_the_folder_that_the_docs_name_for_its_store() -> None:
    unit = (ROOT / "deploy/systemd/shop.service").read_text(encoding="utf-8")
    (folder,) = re.findall(r"^StateDirectory=(\w+)$", unit, re.MULTILINE)
    assert f'store = "/var/lib/{folder}/state.db"' in (ROOT / "docs/operation/deploy-machines.md").read_text("utf-8")


@pytest.mark.parametrize("path", ["deploy/systemd/shop.service", "docs/workers/tutorial.md"])
def test_services_restart_also_after_exit_code_0(path: str) -> None:
    text = (ROOT / path).read_text(encoding="utf-8")
    assert re.findall(r"^Restart=(.+)$", text, re.MULTILINE) == ["always"] * text.count("[Service]")


@needs_kubectl
def test_pods_that_ask_the_api_may_only_list_and_watch_endpoint_slices() -> None:
    by_kind = {manifest["kind"]: manifest for manifest in built("api")}
    pods, binding = by_kind["Deployment"]["spec"]["template"]["spec"], by_kind["RoleBinding"]
    assert pods["automountServiceAccountToken"]
    assert pods["serviceAccountName"] == by_kind["ServiceAccount"]["metadata"]["name"] == binding["subjects"][0]["name"]
    assert binding["roleRef"]["name"] == by_kind["Role"]["metadata"]["name"]
    assert by_kind["Role"]["rules"] == [
        {"apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "verbs": ["list", "watch"]}
    ]
